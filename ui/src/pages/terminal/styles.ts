// xterm.js writes <style> elements and style attributes, which the content security policy forbids,
// and it takes no nonce. Here both are redirected to the CSS object model, which the policy allows.

// It sets this attribute on spans, for true colours.
HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};

function backWithSheet(element: HTMLElement, signal: AbortSignal): HTMLElement {
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets = [...document.adoptedStyleSheets, sheet];
  signal.addEventListener("abort", () => {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((other) => other !== sheet);
  });
  return Object.defineProperty(element, "textContent", {
    set: (css: string) => sheet.replaceSync(css),
  });
}

/** Each <style> that `open` creates becomes a constructed style sheet, until the signal aborts. */
export function withConstructedStyles(open: () => void, signal: AbortSignal): void {
  const create = document.createElement.bind(document);
  document.createElement = (tag: string) =>
    tag === "style" ? backWithSheet(create("template"), signal) : create(tag);
  try {
    open();
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
}
