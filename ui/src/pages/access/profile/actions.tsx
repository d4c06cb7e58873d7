import { post } from "@/api/client";
import type { TotpKey } from "@/api/wire";
import { openAction } from "@/components/action";
import { Code } from "@/components/Code";
import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";
import { QrCode } from "./QrCode";

const PASSWORD: FieldSpec = {
  label: "Current password",
  kind: "password",
  required: true,
  autocomplete: "current-password",
};
const NEW_PASSWORD: FieldSpec = {
  ...PASSWORD,
  label: "New password",
  autocomplete: "new-password",
};
const CODE: FieldSpec = {
  label: "Code from the app",
  required: true,
  autocomplete: "one-time-code",
};

export function changePassword(): void {
  openAction({
    title: "Change your password",
    verb: "Change password",
    description: "Your API tokens and client bundles stay valid.",
    fields: {
      old: PASSWORD,
      password: NEW_PASSWORD,
      again: { ...NEW_PASSWORD, label: "Repeat the new password" },
    },
    affects: ["Your other sessions and your contexts, which end"],
    command: () => cli("user passwd"),
    run: async ({ old, password, again }) => {
      if (password !== again) throw new Error("The two new passwords differ.");
      await post("/signin/v1/password", { Password: old, NewPassword: password });
    },
  });
}

export function enableTotp(): void {
  openAction({
    title: "Set up an authenticator app",
    verb: "Continue",
    description: "You then sign in with your password and a code from the app.",
    fields: { password: PASSWORD },
    command: () => cli("totp enable"),
    run: async ({ password }) => {
      confirmTotp(await post("/signin/v1/totp", { Password: password }));
    },
  });
}

function confirmTotp(key: TotpKey): void {
  openAction({
    title: "Scan the code with your app",
    verb: "Enable",
    fields: { code: CODE },
    preview: () => (
      <>
        <QrCode text={key.URI} label="QR code of the key" />
        <div class="field">
          <span class="caption">Or type this key into the app</span>
          <Code text={key.Secret} />
        </div>
      </>
    ),
    command: ({ code }) => cli("totp confirm", code || "CODE"),
    run: async ({ code }) => {
      await post("/signin/v1/totp/confirm", { Code: code });
    },
  });
}

export function disableTotp(): void {
  openAction({
    title: "Turn off the second factor",
    verb: "Turn off",
    danger: true,
    fields: { password: PASSWORD, code: CODE },
    affects: ["Your TOTP key; the password alone then signs you in"],
    command: ({ code }) => cli("totp disable", flag("totp", code || "CODE")),
    run: async ({ password, code }) => {
      await post("/signin/v1/totp/disable", { Password: password, Code: code });
    },
  });
}
