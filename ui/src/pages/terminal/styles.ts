// xterm.js writes <style> elements and style attributes, which the content security policy forbids.
// It accepts another document, whose elements here do the same through the CSS object model.

const create = document.createElement.bind(document);

function styleElement(signal: AbortSignal): HTMLElement {
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets = [...document.adoptedStyleSheets, sheet];
  signal.addEventListener("abort", () => {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((other) => other !== sheet);
  });
  return Object.defineProperty(create("template"), "textContent", {
    set: (css: string) => sheet.replaceSync(css),
  });
}

function setAttribute(this: HTMLElement, name: string, value: string): void {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
}

/** The style sheets are removed when the signal aborts. */
export function documentWithoutInlineStyles(signal: AbortSignal): Document {
  const createElement = (tag: string) =>
    tag === "style" ? styleElement(signal) : Object.assign(create(tag), { setAttribute });
  return new Proxy(document, {
    get(target, name) {
      if (name === "createElement") return createElement;
      const value = Reflect.get(target, name);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}

/** While it opens, xterm.js 6 creates the style of its scroll bar in the real document. */
export function openIn(replacement: Document, open: () => void): void {
  document.createElement = replacement.createElement;
  try {
    open();
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
}
