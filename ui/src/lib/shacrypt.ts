// Password hashes as `openssl passwd -6` writes them, so that no password leaves the browser.
// Source: Ulrich Drepper, "Unix crypt using SHA-256 and SHA-512".

const ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const ROUNDS = 5000;
const SALT_LENGTH = 16;

async function digest(parts: number[][]): Promise<number[]> {
  return [...new Uint8Array(await crypto.subtle.digest("SHA-512", new Uint8Array(parts.flat())))];
}

const cycle = (bytes: number[], length: number) =>
  Array.from({ length }, (_, i) => bytes[i % bytes.length] ?? 0);

const encodeBits = (bits: number, length: number) =>
  Array.from({ length }, (_, i) => ALPHABET[(bits >> (6 * i)) & 63]).join("");

function encode(hash: number[]): string {
  const groups = Array.from({ length: 21 }, (_, i) => {
    const bytes = [0, 1, 2].map((place) => hash[i + 21 * ((i + place) % 3)] ?? 0);
    return encodeBits(
      bytes.reduce((bits, byte) => (bits << 8) | byte),
      4,
    );
  });
  return groups.join("") + encodeBits(hash[63] ?? 0, 2);
}

function drawSalt(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(SALT_LENGTH));
  return Array.from(bytes, (byte) => encodeBits(byte, 1)).join("");
}

export async function hashPassword(password: string, saltText = drawSalt()): Promise<string> {
  const [key = [], salt = []] = [password, saltText].map((text) => [
    ...new TextEncoder().encode(text),
  ]);
  const alternate = await digest([key, salt, key]);
  const bits = [...key.length.toString(2)].reverse().map((bit) => (bit === "1" ? alternate : key));
  let hash = await digest([key, salt, cycle(alternate, key.length), ...bits]);
  const p = cycle(await digest(Array(key.length).fill(key)), key.length);
  const s = cycle(await digest(Array(16 + (hash[0] ?? 0)).fill(salt)), salt.length);
  for (let i = 0; i < ROUNDS; i++)
    hash = await digest([i % 2 ? p : hash, i % 3 ? s : [], i % 7 ? p : [], i % 2 ? hash : p]);
  return `$6$${saltText}$${encode(hash)}`;
}
