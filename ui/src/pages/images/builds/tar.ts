// A build context with one file. Pure.

const BLOCK = 512;
const CHECKSUM_AT = 148;

export function tarOf(name: string, text: string): Blob {
  const encoder = new TextEncoder();
  const data = encoder.encode(text);
  const header = new Uint8Array(BLOCK);
  const put = (at: number, value: string) => header.set(encoder.encode(value), at);
  const octal = (value: number, width: number) => `${value.toString(8).padStart(width - 1, "0")}\0`;
  put(0, name);
  // The mode, the owner, the group, the size and the time.
  put(100, octal(0o644, 8) + octal(0, 8) + octal(0, 8) + octal(data.length, 12) + octal(0, 12));
  put(CHECKSUM_AT, " ".repeat(8));
  put(156, "0");
  put(257, "ustar\x0000");
  put(
    CHECKSUM_AT,
    octal(
      header.reduce((total, byte) => total + byte, 0),
      7,
    ),
  );
  const padding = (BLOCK - (data.length % BLOCK)) % BLOCK;
  return new Blob([header, data, new Uint8Array(padding + 2 * BLOCK)]);
}
