// Text as the API carries the contents of secrets and configs. Pure.

export function encodeBytes(bytes: Uint8Array): string {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export const encodeText = (text: string) => encodeBytes(new TextEncoder().encode(text));

/** Returns undefined if the data is not UTF-8. */
export function decodeText(data: string): string | undefined {
  const bytes = Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  return encodeText(text) === data ? text : undefined;
}
