// The settings of the DNS names that follow the nodes, as a form, a command and a request. Pure.

import { cli } from "@/lib/command";
import { ifGiven, setting } from "@/lib/edits";
import { lines } from "@/lib/pairs";
import { parseDuration } from "@/lib/units";

export type DnsValues = Record<
  `dns-${"name" | "provider" | "credentials" | "server" | "key-file" | "ttl"}`,
  string
>;

const splitNames = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** Reads lines as in the CLI's TOML file; the quotes may be left out. An error shows no value. */
function parseCredentials(text: string): Record<string, string> {
  const pairs = lines(text).map((line, i) => {
    const [, name, double, single, bare] =
      /^\s*([\w-]+)\s*=\s*(?:"([^"\\]*)"|'([^']*)'|([^"'\s]+))\s*$/.exec(line) ?? [];
    if (!name) throw new Error(`Credentials: write line ${i + 1} as in auth_token = "…".`);
    return [name, double ?? single ?? bare];
  });
  return Object.fromEntries(pairs);
}

export function buildDnsChange(changed: Partial<DnsValues>) {
  return {
    Names: ifGiven(changed["dns-name"], splitNames),
    Provider: changed["dns-provider"]?.trim(),
    Credentials: ifGiven(changed["dns-credentials"], parseCredentials),
    Server: changed["dns-server"]?.trim(),
    Key: changed["dns-key-file"]?.trim(),
    TtlSeconds: ifGiven(changed["dns-ttl"], parseDuration),
  };
}

export function formatDnsCommand(changed: Partial<DnsValues>): string {
  const names = ifGiven(changed["dns-name"], splitNames);
  return cli(
    "proxy enable",
    (names?.length === 0 ? [""] : names)?.map((name) => setting("dns-name", name)),
    setting("dns-provider", changed["dns-provider"]?.trim()),
    setting("dns-credentials", changed["dns-credentials"] && "FILE"),
    setting("dns-server", changed["dns-server"]?.trim()),
    setting("dns-key-file", changed["dns-key-file"] && "FILE"),
    setting("dns-ttl", changed["dns-ttl"]?.trim()),
  );
}
