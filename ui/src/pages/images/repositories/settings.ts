// A repository's settings as the values of a form, the CLI's flags and the API's members. Pure.

import type { Rule } from "@/api/wire";
import { flag } from "@/lib/command";
import { checked, ifGiven, setting, toggle } from "@/lib/edits";
import { lines } from "@/lib/pairs";
import { durationText, parseDuration, parseNumber, parseSize, sizeText } from "@/lib/units";
import type { Settings } from "./api";

const FOREVER = -1;

export type Values = ReturnType<typeof valuesOf>;

export function valuesOf(settings: Settings) {
  const { UntaggedSeconds, QuotaBytes } = settings;
  return {
    description: settings.Description,
    collection: settings.Collection,
    isPublic: checked(settings.Public),
    scanOnPush: checked(settings.ScanOnPush),
    immutable: settings.ImmutableTags.join(" "),
    keep: settings.Retention.map(ruleText).join("\n"),
    untagged: UntaggedSeconds === null ? "" : durationText(UntaggedSeconds),
    quota: QuotaBytes ? sizeText(QuotaBytes) : "",
  };
}

function ruleText({ Pattern, KeepLast, KeepSeconds }: Rule): string {
  const parts = [
    `tags=${Pattern}`,
    KeepLast && `last=${KeepLast}`,
    KeepSeconds && `age=${durationText(KeepSeconds)}`,
  ];
  return parts.filter(Boolean).join(",");
}

export function parseRule(text: string): Rule {
  const rule = { Pattern: "*", KeepLast: 0, KeepSeconds: 0 };
  for (const part of text.split(",")) {
    const [, key, value = ""] = /^(tags|last|age)=(.*)$/.exec(part.trim()) ?? [];
    if (key === "tags") rule.Pattern = value;
    else if (key === "last") rule.KeepLast = parseNumber(value, "last");
    else if (key === "age") rule.KeepSeconds = parseDuration(value);
    else throw new Error(`“${text}” is not a rule. Use tags=PATTERN,last=COUNT,age=DURATION.`);
  }
  return rule;
}

export function describeRule({ Pattern, KeepLast, KeepSeconds }: Rule): string {
  const kept = [
    KeepLast && `the last ${KeepLast}`,
    KeepSeconds && `those younger than ${durationText(KeepSeconds)}`,
  ];
  return `Of the tags ${Pattern}, keep ${kept.filter(Boolean).join(" and ")}`;
}

const words = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** The members for the values that are given; an empty value lifts its limit. */
export function bodyOf(values: Partial<Values>): Partial<Settings> {
  return {
    Description: values.description,
    Collection: values.collection,
    Public: ifGiven(values.isPublic, Boolean),
    ScanOnPush: ifGiven(values.scanOnPush, Boolean),
    ImmutableTags: ifGiven(values.immutable, words),
    Retention: ifGiven(values.keep, (text) => lines(text).map(parseRule)),
    UntaggedSeconds: ifGiven(values.untagged, (text) =>
      text.trim() ? parseDuration(text) : FOREVER,
    ),
    QuotaBytes: ifGiven(values.quota, (text) => (text.trim() ? parseSize(text) : 0)),
  };
}

export function flagsOf(values: Partial<Values>): string[] {
  const orNone = (items: string[]) => (items.length ? items : ["none"]);
  return [
    setting("description", values.description),
    flag("collection", values.collection),
    toggle("public", values.isPublic),
    toggle("scan-on-push", values.scanOnPush),
    flag(
      "immutable-tags",
      ifGiven(values.immutable, (text) => orNone(words(text))),
    ),
    flag(
      "keep",
      ifGiven(values.keep, (text) => orNone(lines(text))),
    ),
    flag(
      "keep-untagged",
      ifGiven(values.untagged, (text) => text.trim() || "forever"),
    ),
    flag(
      "quota",
      ifGiven(values.quota, (text) => text.trim() || "none"),
    ),
  ].flat();
}
