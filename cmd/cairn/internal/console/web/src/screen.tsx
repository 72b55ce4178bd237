// A VM's screen, by VNC.
import { useEffect, useRef, useState } from "preact/hooks";
import { reach } from "./reach";
import { Trouble } from "./ui";

/** Looks to noVNC like a WebSocket. */
class Channel {
  binaryType = "arraybuffer";
  protocol = "";
  readyState = "connecting";
  onopen = () => {};
  onclose = (_: unknown) => {};
  onerror = (_: unknown) => {};
  onmessage = (_: { data: ArrayBuffer }) => {};
  private way;

  constructor(vm: string, ended: (why: string) => void) {
    this.way = reach(vm, "display", {
      ready: () => ((this.readyState = "open"), this.onopen()),
      data: (b) => this.onmessage({ data: b.buffer as ArrayBuffer }),
      end: (why) => {
        this.readyState = "closed";
        this.onclose({ code: 1000, reason: why, wasClean: true });
        ended(why);
      },
    });
  }

  send(b: Uint8Array) {
    this.way.send(b);
  }

  close() {
    this.way.close();
    this.readyState = "closed";
    queueMicrotask(() => this.onclose({ code: 1000, reason: "", wasClean: true })); // noVNC begins to wait for it after this call
  }
}

export function Screen({ vm }: { vm: string }) {
  const box = useRef<HTMLDivElement>(null);
  const [error, setError] = useState("");
  useEffect(() => {
    let end = () => {};
    let gone = false;
    void import("@novnc/novnc").then(({ default: RFB }) => {
      if (gone || !box.current) return;
      const rfb = new RFB(box.current, new Channel(vm, setError));
      rfb.scaleViewport = true;
      rfb.focusOnClick = true;
      end = () => rfb.disconnect();
    });
    return () => {
      gone = true;
      end();
    };
  }, [vm]);
  return (
    <>
      {error && <Trouble text={error} />}
      <div class="screen" ref={box} />
    </>
  );
}
