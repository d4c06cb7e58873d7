// Verifies cosign's signatures in the browser, as the CLI does for `swarm image verify`.
// The rules are those of proto/images/signatures. This only informs the user: managers enforce policies.

import type { Signature, SignedImage } from "@/api/wire";

type Bytes = Uint8Array<ArrayBuffer>;
type Verifier = (message: Bytes, signature: Bytes) => Promise<boolean>;

const IN_TOTO = "application/vnd.in-toto+json";
const PREDICATE = "https://sigstore.dev/cosign/sign/v1";
const SIMPLE_SIGNING = "cosign container image signature";
const CURVES = [
  { namedCurve: "P-256", size: 32, hashes: ["SHA-256"] },
  { namedCurve: "P-384", size: 48, hashes: ["SHA-256", "SHA-384"] },
  { namedCurve: "P-521", size: 66, hashes: ["SHA-256", "SHA-512"] },
];

const decoded = (base64: string): Bytes => Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));

/** Turns the two DER integers of an ECDSA signature into the fixed width that WebCrypto takes. */
function fixedWidth(der: Bytes, size: number): Bytes | undefined {
  const raw = new Uint8Array(2 * size);
  let at = der[1] === 0x81 ? 3 : 2;
  for (const end of [size, 2 * size]) {
    const length = der[at + 1] ?? 0;
    const number = der.subarray(at + 2 + Number(der[at + 2] === 0), at + 2 + length);
    if (der[0] !== 0x30 || der[at] !== 2 || number.length > size) return undefined;
    raw.set(number, end - number.length);
    at += 2 + length;
  }
  return at === der.length ? raw : undefined;
}

/** A key does not say its algorithm to WebCrypto, so each is tried. */
async function verifierOf(pem: string): Promise<Verifier> {
  const body = /-----BEGIN PUBLIC KEY-----([\w+/=\s]+)-----END PUBLIC KEY-----/.exec(pem)?.[1];
  if (!body) throw new Error("This is not a public key in PEM format.");
  const load = async (algorithm: Algorithm | EcKeyImportParams | RsaHashedImportParams) =>
    crypto.subtle.importKey("spki", decoded(body), algorithm, false, ["verify"]);
  const elliptic = CURVES.map(async ({ namedCurve, size, hashes }): Promise<Verifier> => {
    const key = await load({ name: "ECDSA", namedCurve });
    return async (message, der) => {
      const raw = fixedWidth(der, size);
      const tries = hashes.map(
        (hash) => raw && crypto.subtle.verify({ name: "ECDSA", hash }, key, raw, message),
      );
      return (await Promise.all(tries)).some(Boolean);
    };
  });
  const others = [{ name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" }, { name: "Ed25519" }].map(
    async (algorithm): Promise<Verifier> => {
      const key = await load(algorithm);
      return (message, signature) => crypto.subtle.verify(algorithm.name, key, signature, message);
    },
  );
  return Promise.any([...elliptic, ...others]).catch(() => {
    throw new Error("This browser cannot use the key. Try swarm image verify.");
  });
}

function isAbout(format: Signature["Format"], payload: Bytes, digest: string): boolean {
  // Anybody who may push can store any payload, which then is no signature of this image.
  try {
    const { critical, predicateType, subject } = JSON.parse(new TextDecoder().decode(payload));
    if (format === "tag")
      return (
        critical.type === SIMPLE_SIGNING && critical.image["docker-manifest-digest"] === digest
      );
    const digests = subject.map(
      (item: { digest: { sha256: string } }) => `sha256:${item.digest.sha256}`,
    );
    return predicateType === PREDICATE && digests.includes(digest);
  } catch {
    return false;
  }
}

function messageOf(format: Signature["Format"], payload: Bytes): Bytes {
  if (format === "tag") return payload;
  const head = new TextEncoder().encode(`DSSEv1 ${IN_TOTO.length} ${IN_TOTO} ${payload.length} `);
  return Uint8Array.from([...head, ...payload]);
}

/** Returns the formats in which a public key has signed an image. */
export async function signedFormats(
  pem: string,
  { Signatures, Digest }: SignedImage,
): Promise<string[]> {
  const verifies = await verifierOf(pem);
  const formats = new Set<string>();
  for (const { Format, Payload, Value } of Signatures) {
    const payload = decoded(Payload);
    if (
      isAbout(Format, payload, Digest) &&
      (await verifies(messageOf(Format, payload), decoded(Value)))
    )
      formats.add(Format);
  }
  return [...formats].sort();
}
