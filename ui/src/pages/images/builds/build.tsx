// Builds an image from a pasted Dockerfile or from a URL, and shows the output as it arrives.

import { type Signal, signal } from "@preact/signals";
import { request } from "@/api/client";
import { jsonLines } from "@/api/lines";
import type { ProgressLine } from "@/api/wire";
import { openAction } from "@/components/action";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { collectionChoice } from "../parts";
import { tarOf } from "./tar";

const OUTPUT_CHARACTERS_MAX = 200_000;
// biome-ignore lint/suspicious/noControlCharactersInRegex: it removes a terminal's colours
const COLOURS = /\x1b\[[0-9;]*m/g;

function Output({ text }: { text: Signal<string> }) {
  if (!text.value) return null;
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard has to scroll it
    <div class="build-output mono" role="log" aria-label="Output of the build" tabIndex={0}>
      {text.value}
    </div>
  );
}

async function follow(response: Response, output: Signal<string>): Promise<void> {
  let isBuilt = false;
  for await (const messages of jsonLines<ProgressLine>(response)) {
    const text = messages.map(({ stream }) => stream ?? "").join("");
    output.value = (output.value + text.replace(COLOURS, "")).slice(-OUTPUT_CHARACTERS_MAX);
    const failure = messages.find(({ error }) => error);
    if (failure) throw new Error(failure.error);
    isBuilt ||= messages.some(({ aux }) => aux?.ID);
  }
  if (!isBuilt) throw new Error("The connection was lost before the build ended.");
}

export const build = reportFailure(async () => {
  const collection = await collectionChoice(
    "build.create",
    "That of the repository, or your default",
  );
  const output = signal("");
  openAction({
    title: "Build an image",
    verb: "Build",
    wide: true,
    description:
      "The cluster builds it and keeps it in its store. To build from a folder, use swarm build or docker build.",
    fields: {
      name: { label: "Name", required: true, placeholder: "shop:1" },
      url: {
        label: "Git repository or archive",
        placeholder: "https://git.example.com/shop.git#main",
      },
      dockerfile: { label: "Or a Dockerfile", kind: "lines", hint: "It has no files to copy." },
      collection,
    },
    preview: () => <Output text={output} />,
    command: ({ name, url, collection }) =>
      cli("build", flag("tag", name || "NAME"), flag("collection", collection), url || "-") +
      (url ? "" : " < Dockerfile"),
    run: async ({ name, url, dockerfile, collection }) => {
      if (Boolean(url) === Boolean(dockerfile.trim()))
        throw new Error("Enter either a URL or a Dockerfile.");
      output.value = "";
      const body = url ? undefined : tarOf("Dockerfile", dockerfile);
      await follow(
        await request("POST", "/build", { query: { t: name, remote: url, collection }, body }),
        output,
      );
      return (
        <>
          <Notice tone="good">Built {name}.</Notice>
          <Output text={output} />
        </>
      );
    },
  });
});
