// The dialogs that enable, change and disable the proxy.

import { del, post } from "@/api/client";
import type { Proxy as ProxyInfo } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { cli } from "@/lib/command";
import { changedValues, checked, ifGiven, setting, toggle } from "@/lib/edits";
import { PROXY } from "./api";

type Values = Record<"issuer" | "email" | "http" | "https" | "label" | "log", string>;

const FIELDS: Record<keyof Values, FieldSpec> = {
  issuer: {
    label: "Certificates",
    options: [
      ["acme", "From Let's Encrypt or another ACME server"],
      ["cluster", "From the cluster's private CA"],
    ],
    hint: "ACME needs public host names. Browsers trust the private CA only after you import it.",
  },
  email: {
    label: "Email address",
    hint: "For ACME. By giving it you accept the server's terms of service.",
  },
  http: { label: "HTTP port", kind: "number", required: true },
  https: { label: "HTTPS port", kind: "number", required: true },
  label: {
    label: "Node label",
    placeholder: "KEY or KEY=VALUE",
    hint: "Leave it empty to run the proxy on all nodes.",
  },
  log: { label: "Log each request", kind: "checkbox" },
};

export function configureProxy(proxy: ProxyInfo): void {
  const before: Values = {
    issuer: proxy.Issuer.Default,
    email: proxy.Issuer.Email,
    http: `${proxy.HTTPPort}`,
    https: `${proxy.HTTPSPort}`,
    label: proxy.NodeLabel,
    log: checked(proxy.AccessLog),
  };
  const changesOf = (values: Values) => {
    const changed = changedValues(before, values);
    // An email address alone would switch to ACME.
    return changed.email === undefined ? changed : { ...changed, issuer: values.issuer };
  };
  openAction({
    title: proxy.Enabled ? "Settings of the proxy" : "Enable the proxy",
    verb: proxy.Enabled ? "Save" : "Enable",
    fields: filledIn(FIELDS, before),
    command: (values) => {
      const { issuer, email, http, https, label, log } = changesOf(values);
      return cli(
        "proxy enable",
        [setting("issuer", issuer), setting("acme-email", email)],
        [setting("http-port", http), setting("https-port", https)],
        [setting("node-label", label), toggle("access-log", log)],
      );
    },
    run: async (values) => {
      const { issuer, email, http, https, label, log } = changesOf(values);
      await post(PROXY, {
        Issuer: { Default: issuer, Email: email?.trim() },
        HTTPPort: ifGiven(http, Number),
        HTTPSPort: ifGiven(https, Number),
        NodeLabel: label?.trim(),
        AccessLog: ifGiven(log, Boolean),
      });
    },
  });
}

export function disableProxy(addresses: readonly string[]): void {
  openAction({
    title: "Disable the proxy",
    verb: "Disable",
    danger: true,
    description: "No route is served until you enable it again. Settings and routes are kept.",
    affects: addresses,
    command: () => cli("proxy disable"),
    run: async () => {
      await del(PROXY);
    },
  });
}
