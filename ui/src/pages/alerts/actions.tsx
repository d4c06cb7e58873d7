import { del, post } from "@/api/client";
import type { Channel, CreatedChannel } from "@/api/wire";
import { openAction } from "@/components/action";
import { Code } from "@/components/Code";
import type { FieldSpec } from "@/components/Field";
import { Notice } from "@/components/Notice";
import { cli, flag } from "@/lib/command";
import { parseDuration } from "@/lib/units";
import { path } from "@/router/match";
import { CHANNELS, SETTINGS, SILENCES } from "./api";

const SECRET_URL = { label: "URL", kind: "password", autocomplete: "new-password" } as const;

export function silence(object: string, suggestions: readonly string[] = []): void {
  openAction({
    title: object ? `Silence ${object}` : "Silence an object",
    verb: "Silence",
    description: "Its alerts are still listed here, but no channel gets them.",
    fields: {
      object: {
        label: "Object",
        required: true,
        initial: object,
        suggestions,
        hint: "Such as node/w1 or service/web.",
      },
      duration: { label: "For", required: true, initial: "2h", hint: "Such as 30m, 2h or 7d." },
    },
    command: ({ object, duration }) =>
      cli("alert silence", object || "OBJECT", flag("for", duration)),
    run: async ({ object, duration }) => {
      await post(SILENCES, { Object: object, Seconds: parseDuration(duration) });
    },
  });
}

export function endSilence(object: string): void {
  openAction({
    title: `End the silence of ${object}`,
    verb: "End silence",
    description: "Channels get its alerts again.",
    command: () => cli("alert unsilence", object),
    run: async () => {
      await del(SILENCES, { query: { object } });
    },
  });
}

export function addChannel(collection: FieldSpec): void {
  openAction({
    title: "Add a channel",
    verb: "Add",
    description: "A channel gets the alerts of its collection, and of those below it.",
    fields: {
      name: { label: "Name", required: true },
      url: {
        ...SECRET_URL,
        required: true,
        hint: "The webhook URL of Slack, Discord, Teams or Google Chat, or one of Apprise, such as mailtos://. Other http(s) URLs get JSON. It is not shown again.",
      },
      collection,
      logs: {
        label: "Send log lines",
        kind: "checkbox",
        hint: "The last lines of a failed task or build. They may hold secrets.",
      },
    },
    command: ({ name, collection, logs }) =>
      `${cli("alert channel add", flag("collection", collection), logs ? ["--logs"] : [], name || "NAME", "--url-stdin")} < FILE`,
    run: async ({ name, url, collection, logs }) => {
      const spec = { Name: name, URL: url.trim(), Logs: logs ? true : undefined };
      const { SigningKey } = await post<CreatedChannel>(CHANNELS, spec, {
        query: { collection },
      });
      if (!SigningKey) return undefined;
      return (
        <>
          <Notice tone="warn">
            Copy the key with which requests are signed now. It is not shown again.
          </Notice>
          <Code text={SigningKey} />
        </>
      );
    },
  });
}

export function testChannel({ ID, Name }: Channel): void {
  openAction({
    title: `Test ${Name}`,
    verb: "Send",
    description: "This sends a test message, and waits until it is accepted.",
    command: () => cli("alert channel test", Name),
    run: async () => {
      await post(CHANNELS + path`/${ID}/test`);
    },
  });
}

export function removeChannel({ ID, Name }: Channel): void {
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    affects: [`The channel ${Name}, with its pending messages`],
    command: () => cli("alert channel rm", Name),
    run: async () => {
      await del(CHANNELS + path`/${ID}`);
    },
  });
}

export function setHeartbeat(): void {
  openAction({
    title: "Set the heartbeat",
    verb: "Save",
    description:
      "The leader calls this URL every minute. Let your monitor alert you when that stops.",
    fields: { url: { ...SECRET_URL, required: true } },
    command: () => `${cli("alert heartbeat", "--url-stdin")} < FILE`,
    run: async ({ url }) => {
      await post(SETTINGS, { HeartbeatURL: url.trim() });
    },
  });
}

export function stopHeartbeat(): void {
  openAction({
    title: "Turn the heartbeat off",
    verb: "Turn off",
    danger: true,
    affects: ["Your monitor, which gets no more calls"],
    command: () => cli("alert heartbeat", "--disable"),
    run: async () => {
      await post(SETTINGS, { HeartbeatURL: "" });
    },
  });
}

export function allowTarget(): void {
  openAction({
    title: "Allow a target for teams",
    verb: "Allow",
    description: "Users can then have the leader send messages there, from inside your network.",
    fields: {
      target: {
        label: "Target",
        required: true,
        hint: "The start of the URLs of webhooks, or a scheme with or without a host, such as slack:// or mailtos://mail.example.com.",
      },
    },
    command: ({ target }) => cli("alert allow", target || "TARGET"),
    run: async ({ target }) => {
      await post(SETTINGS, { Allow: [target] });
    },
  });
}

export function disallowTarget(target: string): void {
  openAction({
    title: "Disallow a target",
    verb: "Disallow",
    danger: true,
    affects: [`The channels of teams to ${target}, unless another target covers them`],
    command: () => cli("alert disallow", target),
    run: async () => {
      await post(SETTINGS, { Disallow: [target] });
    },
  });
}
