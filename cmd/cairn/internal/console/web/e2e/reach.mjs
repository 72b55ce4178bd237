// The steps of the browser test that use the serial console and the display of a running VM.
import { strict as assert } from "node:assert";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { base, cairn, log } from "./rig.mjs";

/** Returns a boot sector that answers each byte on the serial port with the next one in ASCII. */
export function bootSector() {
  const sector = Buffer.alloc(512);
  // The firmware's timer handler would take the input, so it is replaced: xor ax,ax; mov ds,ax; mov dword [20h],tick
  // wait: sti; hlt; mov dx,3fdh; in al,dx; test al,1; jz wait; mov dx,3f8h; in al,dx; inc ax; out dx,al; jmp wait
  // tick: push ax; mov al,20h; out 20h,al; pop ax; iret
  sector.write("31c08ed866c70620001f7c0000" + "fbf4bafd03eca80174f6baf803ec40eeebee" + "50b020e62058cf", "hex");
  sector.write("55aa", 510, "hex");
  return sector;
}

/** Opens the serial console on a VM's page, and waits for an answer of the boot sector. */
export async function talkToGuest(page) {
  const ready = page.waitForResponse(/reach\/console$/);
  await page.getByRole("button", { name: "Serial console" }).click();
  await ready;
  const answer = page.locator(".xterm-rows", { hasText: "IBM" });
  for (let tries = 0; !(await answer.isVisible()); tries++) {
    assert(tries < 60, `the guest does not answer: ${await page.locator(".xterm-rows").textContent()}`);
    await page.keyboard.type("HAL"); // the firmware discards what is typed before the guest runs
    await answer.waitFor({ timeout: 1000 }).catch(() => {});
  }
}

export async function useVM(page, root = "") {
  const button = (name) => page.getByRole("button", { name, exact: true });
  const file = join(base, "boot");
  writeFileSync(file, bootSector());
  cairn("volume", "create", "echo", "--size", "4M");
  execFileSync("qemu-io", ["-f", "raw", cairn("volume", "attach", "echo"), "-c", `write -s ${file} 0 512`, "-c", "flush"]);
  cairn("volume", "detach", "echo");
  cairn("vm", "create", "echo", "--volume", "echo", "--memory", "64M", "--display", "vnc");
  cairn("vm", "start", "echo");
  await page.goto(new URL(`${root}/vms/echo`, page.url()).href);

  log("the display shows the firmware's text");
  await button("Display").click();
  await page.waitForFunction(() => {
    const canvas = document.querySelector(".screen canvas");
    return canvas?.width === 720 && canvas.getContext("2d").getImageData(0, 0, 720, 100).data.some((c, i) => i % 4 < 3 && c > 100);
  });
  await button("Close").click();

  log("the guest answers on the serial console");
  await talkToGuest(page);

  log("the console says when the VM stops");
  cairn("vm", "stop", "echo", "--force");
  await page.getByText(/The console was closed/).or(button("Start")).first().waitFor();
}
