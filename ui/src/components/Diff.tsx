const TONES: Record<string, string> = { "+": "good", "-": "bad", "@": "plain" };

/** Lines of a difference, coloured by their first character. */
export function Diff({ lines }: { lines: readonly string[] }) {
  return (
    <div class="diff mono">
      {lines.map((line, i) => (
        <div key={i} class={TONES[line.charAt(0)] ?? "plain"}>
          {line}
        </div>
      ))}
    </div>
  );
}
