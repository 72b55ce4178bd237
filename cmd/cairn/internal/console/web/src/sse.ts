// Reads server-sent events from a response. EventSource cannot send the session's header.

export interface ServerEvent {
  type: string;
  data: string;
}

/** Calls take for each event until the stream ends. The node sends one line for each field. */
export async function readEvents(res: Response, take: (e: ServerEvent) => void): Promise<void> {
  if (!res.body) return;
  const reader = res.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const blocks = (rest + part.value).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      const data = /^data: ?(.*)$/m.exec(block)?.[1];
      if (data !== undefined) take({ type: /^event: (.*)$/m.exec(block)?.[1] ?? "message", data });
    }
  }
}
