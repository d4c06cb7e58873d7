// Connects xterm.js to a shell in a container. This module is downloaded on demand.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { csrfToken, get, post, withQuery } from "@/api/client";
import type { CreatedId, Exec } from "@/api/wire";
import { path } from "@/router/match";
import { withConstructedStyles } from "./styles";

// The manager starts the shell only after it has accepted the WebSocket.
const NO_CONNECTION =
  "The connection failed. A terminal needs a WebSocket to the manager: check that every proxy and firewall on the way lets it pass.";

interface Target {
  container: string;
  node: string | undefined;
  shell: string;
  onOpen: () => void;
}

function openTerminal(element: HTMLElement, signal: AbortSignal): Terminal {
  const terminal = new Terminal({
    fontFamily: getComputedStyle(element).getPropertyValue("--mono"),
    fontSize: 13,
    lineHeight: 1.2,
    theme: { background: "#0f1219", foreground: "#d9dde7" },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  withConstructedStyles(() => terminal.open(element), signal);
  fit.fit();
  const sizes = new ResizeObserver(() => fit.fit());
  sizes.observe(element);
  signal.addEventListener("abort", () => {
    sizes.disconnect();
    terminal.dispose();
  });
  return terminal;
}

/** Runs a shell until it exits or the signal aborts. Returns its exit code, if it has one. */
export async function runShell(
  element: HTMLElement | null,
  { container, node, shell, onOpen }: Target,
  signal: AbortSignal,
): Promise<number | undefined> {
  if (!element || signal.aborted) return undefined;
  const terminal = openTerminal(element, signal);
  const options = { query: { node }, signal };
  const { Id } = await post<CreatedId>(
    path`/containers/${container}/exec`,
    {
      Cmd: [shell],
      Env: ["TERM=xterm-256color"],
      Tty: true,
      ConsoleSize: [terminal.rows, terminal.cols],
      AttachStdin: true,
      AttachStdout: true,
      AttachStderr: true,
    },
    options,
  );
  const url = `wss://${location.host}${withQuery(path`/exec/v1/${Id}/ws`, { node })}`;
  const socket = new WebSocket(url, ["swarm", `csrf.${csrfToken()}`]);
  socket.binaryType = "arraybuffer";
  signal.addEventListener("abort", () => socket.close());
  socket.onmessage = ({ data }) => terminal.write(new Uint8Array(data));
  await new Promise((resolve, reject) => {
    socket.onopen = resolve;
    socket.onclose = () => reject(new Error(NO_CONNECTION));
  });
  const isOpen = () => socket.readyState === WebSocket.OPEN;
  terminal.onData((text) => isOpen() && socket.send(new TextEncoder().encode(text)));
  terminal.onResize(({ rows: h, cols: w }) => {
    if (!isOpen()) return;
    post(path`/exec/${Id}/resize`, undefined, { query: { node, h, w } }).catch((error) =>
      console.warn("The terminal keeps its size:", error),
    );
  });
  terminal.focus();
  onOpen();
  await new Promise((resolve) => {
    socket.onclose = resolve;
  });
  const result = await get<Exec>(path`/exec/${Id}/json`, options);
  return result.ExitCode ?? undefined;
}
