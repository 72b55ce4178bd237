// Sends a file as the body of a request. Unlike fetch, XMLHttpRequest reports its progress.
import { prefix, refresh } from "./api";
import { sessionHeaders } from "./credentials";
import type { Failure } from "./types";

export function upload(path: string, file: File, progress: (share: number) => void, signal: AbortSignal): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("PUT", prefix + path);
    request.responseType = "json";
    for (const [name, value] of Object.entries(sessionHeaders())) request.setRequestHeader(name, value);
    request.upload.onprogress = (e) => progress(e.loaded / e.total);
    request.onloadend = () => {
      refresh();
      if (request.status === 200) resolve(request.response);
      else reject(new Error((request.response as Failure | null)?.error.text ?? "The upload was interrupted, and no image was created. If the node refused it, the task list has the reason."));
    };
    signal.onabort = () => request.abort();
    request.send(file);
  });
}
