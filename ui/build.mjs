// Bundles the UI into engine/ui/static, or into the directory that the first argument names.

import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { basename, dirname, join, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const root = dirname(fileURLToPath(import.meta.url));
const target = resolve(process.argv[2] ?? join(root, "../engine/ui/static"));

// esbuild emits a chunk for each set of entry points that share code, and the first page would need
// all of them, each on a new TLS connection. If every lazy module imports the main one, there is one.
const oneSharedChunk = {
  name: "one-shared-chunk",
  setup(bundler) {
    bundler.onResolve({ filter: /^[.@]/ }, async ({ kind, path, resolveDir }) => {
      if (kind !== "dynamic-import") return undefined;
      const found = await bundler.resolve(path, { kind: "import-statement", resolveDir });
      return { errors: found.errors, path: relative(root, found.path), namespace: "lazy" };
    });
    bundler.onLoad({ filter: /./, namespace: "lazy" }, ({ path }) => ({
      contents: `import "./src/main.tsx"; export * from ${JSON.stringify(`./${path}`)};`,
      resolveDir: root,
    }));
  },
};

const { metafile, outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: {
    main: "src/main.tsx",
    style: "src/styles/index.css",
  },
  outdir: join(target, "assets"),
  entryNames: "[name]-[hash]",
  chunkNames: "[name]-[hash]",
  loader: { ".svg": "dataurl" },
  plugins: [oneSharedChunk],
  bundle: true,
  splitting: true,
  format: "esm",
  target: "es2022",
  minify: true,
  legalComments: "none",
  metafile: true,
  write: false,
});

const url = (path) => `/ui/assets/${basename(path)}`;
const outputs = Object.keys(metafile.outputs);
const named = (name, type) =>
  outputs.find((path) => basename(path).startsWith(`${name}-`) && path.endsWith(type));

/** The chunks that a script needs before it runs. Preloading them saves a round trip for each. */
function staticImports(path) {
  return metafile.outputs[path].imports
    .filter(({ kind }) => kind === "import-statement")
    .flatMap((chunk) => [chunk.path, ...staticImports(chunk.path)]);
}

async function licenses() {
  const bundled = Object.keys(metafile.inputs).map(
    (path) => path.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0],
  );
  const texts = [];
  for (const folder of [...new Set(bundled)].filter(Boolean).sort()) {
    const file = (await readdir(join(root, folder))).find((name) => /^licen[sc]e/i.test(name));
    if (!file) throw new Error(`${folder} has no license file`);
    const text = await readFile(join(root, folder, file), "utf8");
    texts.push(`${folder.split("node_modules/").pop()}\n\n${text.trim()}\n`);
  }
  return texts.join(`\n${"-".repeat(80)}\n`);
}

const script = named("main", ".js");
const logo = await readFile(join(root, "src/styles/logo.svg"), "base64");
const head = [
  `<link rel="icon" href="data:image/svg+xml;base64,${logo}">`,
  `<link rel="stylesheet" href="${url(named("style", ".css"))}">`,
  `<link rel="license" href="/ui/assets/licenses.txt">`,
  ...[...new Set(staticImports(script))].map((p) => `<link rel="modulepreload" href="${url(p)}">`),
  `<script type="module" src="${url(script)}"></script>`,
];
const template = await readFile(join(root, "index.html"), "utf8");
const files = [
  ...outputFiles.map((file) => [file.path, file.contents]),
  [join(target, "assets/licenses.txt"), await licenses()],
  [join(target, "index.html"), template.replace("<!-- assets -->", head.join("\n"))],
];

await rm(join(target, "assets"), { recursive: true, force: true });
await mkdir(join(target, "assets"), { recursive: true });
for (const [path, contents] of files) {
  await writeFile(path, contents);
  await writeFile(`${path}.gz`, gzipSync(contents, { level: 9 }));
}
