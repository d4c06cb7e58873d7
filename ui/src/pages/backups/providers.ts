// The providers of backup targets, and the request that their fields stand for. Pure.
// Source: docs/backup-targets.md.

import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";

export type Values = Record<string, string | undefined>;

interface Access {
  URL: string;
  Endpoint?: string;
  Region?: string;
  AccessKey?: string;
  SecretKey?: string;
  CertificateAuthority?: string;
  SSHKey?: string;
  HostKey?: string;
}

export interface Provider {
  label: string;
  note: string;
  fields: Record<string, FieldSpec>;
  access: (values: Values) => Access;
}

const needed = (label: string, placeholder?: string): FieldSpec => ({
  label,
  placeholder,
  required: true,
});

function s3(
  label: string,
  note: string,
  fields: Record<string, FieldSpec>,
  locate: (values: Values) => Omit<Access, "URL">,
): Provider {
  return {
    label,
    note,
    fields: {
      bucket: needed("Bucket"),
      folder: { label: "Folder", placeholder: "prod", hint: "Each cluster needs its own." },
      ...fields,
      accessKey: needed("Access key"),
      secretKey: { ...needed("Secret key"), kind: "password", autocomplete: "new-password" },
    },
    access: (values) => ({
      URL: `s3://${[values.bucket, values.folder?.replace(/^\/+/, "")].filter(Boolean).join("/")}`,
      AccessKey: values.accessKey,
      SecretKey: values.secretKey,
      ...locate(values),
    }),
  };
}

export const PROVIDERS = {
  amazon: s3(
    "Amazon S3",
    "Use the permanent key of an IAM user who may list the bucket, and get, put and delete objects.",
    { region: needed("Region", "eu-central-1") },
    ({ region }) => ({ Region: region }),
  ),
  backblaze: s3(
    "Backblaze B2",
    "Use an application key with Read and Write; the master key does not work. Let the bucket keep only the last version.",
    { region: needed("Region", "us-west-004") },
    ({ region }) => ({ Region: region, Endpoint: `https://s3.${region}.backblazeb2.com` }),
  ),
  cloudflare: s3(
    "Cloudflare R2",
    "Use an API token with Object Read & Write, and no bucket lock.",
    { account: needed("Account ID") },
    ({ account }) => ({ Region: "auto", Endpoint: `https://${account}.r2.cloudflarestorage.com` }),
  ),
  google: s3(
    "Google Cloud Storage",
    "Use an HMAC key of a service account with the role Storage Object User, and the class Standard.",
    {},
    () => ({ Region: "auto", Endpoint: "https://storage.googleapis.com" }),
  ),
  hetzner: s3(
    "Hetzner Object Storage",
    "A key has all rights on the buckets of its project, so give the backups a project of their own.",
    { region: needed("Location", "fsn1") },
    ({ region }) => ({ Region: region, Endpoint: `https://${region}.your-objectstorage.com` }),
  ),
  s3: s3(
    "Another S3 server",
    "Use a key that may list, read, write and delete.",
    {
      endpoint: needed("Endpoint", "https://minio.example.com:9000"),
      region: { label: "Region" },
      ca: { label: "CA certificate", kind: "lines", hint: "Only for a private CA, in PEM." },
    },
    ({ endpoint, region, ca }) => ({
      Endpoint: endpoint,
      Region: region,
      CertificateAuthority: ca,
    }),
  ),
  sftp: {
    label: "SFTP server or Storage Box",
    note: "A path that begins with /~/ is in the user's home. A Hetzner Storage Box has port 23.",
    fields: {
      url: needed("Address", "sftp://backup@nas.example.com/srv/prod"),
      sshKey: { ...needed("Private SSH key"), kind: "lines", hint: "Without a passphrase." },
      hostKey: {
        label: "Host keys",
        kind: "lines",
        hint: "As in known_hosts. Without any, the key that the server shows now is pinned.",
      },
    },
    access: ({ url = "", sshKey, hostKey }) => ({
      URL: url,
      // OpenSSH rejects a key without its last line break.
      SSHKey: sshKey && `${sshKey}\n`,
      HostKey: hostKey,
    }),
  },
  directory: {
    label: "Directory on the managers",
    note: "All managers need the same file system there, such as an NFS mount. A disk of the server itself is lost with the server.",
    fields: { path: needed("Path", "/mnt/backups/prod") },
    access: ({ path = "" }) => ({ URL: path }),
  },
} satisfies Record<string, Provider>;

export function buildAccess(provider: Provider, values: Values): Access {
  const names = Object.keys(provider.fields);
  return provider.access(
    Object.fromEntries(names.map((name) => [name, values[name]?.trim() ?? ""])),
  );
}

export function formatSetCommand(access: Access, values: Values, hasRecipient: boolean): string {
  return cli(
    "backup-target set",
    access.URL || "URL",
    hasRecipient && flag("recipient", "backup.key.pub"),
    flag("endpoint", access.Endpoint),
    flag("region", access.Region),
    flag("access-key", access.AccessKey),
    Boolean(access.SecretKey) && "--secret-key-stdin",
    flag("ca-file", access.CertificateAuthority && "FILE"),
    flag("ssh-key", access.SSHKey && "FILE"),
    flag("known-hosts", access.HostKey && "FILE"),
    flag("schedule", values.schedule),
    flag("drill-schedule", values.drills),
    Boolean(values.force) && "--force",
  );
}
