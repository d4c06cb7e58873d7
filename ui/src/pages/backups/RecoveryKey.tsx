// The key that restores a cluster. Its private half is created here, and is in no request.

import { Download } from "lucide-preact";
import { useId, useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { download } from "@/components/download";
import { Notice } from "@/components/Notice";
import { messageOf } from "@/lib/format";

const FILE_BYTES_MAX = 4096;

function toPem(kind: string, der: ArrayBuffer): string {
  const text = btoa(String.fromCharCode(...new Uint8Array(der)));
  return `-----BEGIN ${kind} KEY-----\n${text}\n-----END ${kind} KEY-----\n`;
}

/** Returns a private key as `swarm backup-key` writes it. */
async function createKey(): Promise<string> {
  const pair = (await crypto.subtle.generateKey("X25519", true, ["deriveBits"])) as CryptoKeyPair;
  return toPem("PRIVATE", await crypto.subtle.exportKey("pkcs8", pair.privateKey));
}

/** Returns the public half of a private key's file. */
async function readRecipient(file: File): Promise<string> {
  const text = await file.slice(0, FILE_BYTES_MAX).text();
  const body = /-----BEGIN PRIVATE KEY-----([^-]+)-----END/.exec(text)?.[1];
  if (!body) throw new Error("it has no private key");
  const der = Uint8Array.from(atob(body), (letter) => letter.charCodeAt(0));
  const key = await crypto.subtle.importKey("pkcs8", der, "X25519", true, ["deriveBits"]);
  const { kty, crv, x } = await crypto.subtle.exportKey("jwk", key);
  const half = await crypto.subtle.importKey("jwk", { kty, crv, x }, "X25519", true, []);
  return toPem("PUBLIC", await crypto.subtle.exportKey("spki", half));
}

/** The public key is taken from the saved file, so backups never depend on a key that nobody has. */
export function RecoveryKey({ onRecipient }: { onRecipient: (pem: string) => void }) {
  const id = useId();
  const [key, setKey] = useState("");
  const [result, setResult] = useState<{ error?: string; file?: string }>({});

  async function save() {
    try {
      const created = key || (await createKey());
      setKey(created);
      download("backup.key", new Blob([created], { type: "application/octet-stream" }));
    } catch (error) {
      setResult({
        error: `This browser cannot create an X25519 key: ${messageOf(error)}. Update it.`,
      });
    }
  }

  async function choose(file: File | undefined) {
    onRecipient("");
    setResult({});
    if (!file) return;
    try {
      onRecipient(await readRecipient(file));
      setResult({ file: file.name });
    } catch (error) {
      setResult({
        error: `${file.name} is not a backup key: ${messageOf(error) || "it is of another kind"}.`,
      });
    }
  }

  return (
    <>
      <p>
        If all servers are lost, only this key opens the backups. It is created in your browser, and
        never sent. Keep it outside the cluster, together with the target's credentials.
      </p>
      <div>
        <Button icon={Download} onClick={save}>
          {key ? "Download the key again" : "Create and download a key"}
        </Button>
      </div>
      <div class="field">
        <label for={id}>Saved key file</label>
        <input id={id} type="file" onChange={(event) => choose(event.currentTarget.files?.[0])} />
        <small>
          Choose the file, to prove that it is saved. A key that you have already works too.
        </small>
      </div>
      {result.error && <Notice tone="bad">{result.error}</Notice>}
      {result.file && <Notice tone="good">{result.file} will open the backups.</Notice>}
    </>
  );
}
