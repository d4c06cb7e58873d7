// Text as the API carries the contents of secrets and configs. Pure.

export function encodeText(text: string): string {
  return btoa(
    Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""),
  );
}

/** Returns undefined if the data is not UTF-8. */
export function decodeText(data: string): string | undefined {
  const bytes = Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  return encodeText(text) === data ? text : undefined;
}
