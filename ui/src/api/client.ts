// Requests to the public API of the manager that served the page.

import { signal } from "@preact/signals";
import type { Consequence } from "@/api/wire";
import { formatHarms, getChange } from "./change";

export type Query = Record<string, string | number | boolean | object | undefined>;

export interface Options {
  query?: Query;
  /** Sent as JSON, unless it is a `Blob`. */
  body?: unknown;
  signal?: AbortSignal;
}

const CSRF_KEY = "swarm.csrf";

export class ApiError extends Error {
  /** `status` is 0 if there was no response. */
  constructor(
    readonly status: number,
    message: string,
    readonly consequences: readonly Consequence[] = [],
  ) {
    super(message);
  }

  get isTemporary(): boolean {
    return [0, 429, 502, 503, 504].includes(this.status);
  }
}

/** Has the open dialog ask about a harm that the API does not check, unless that is accepted. */
export function askFirst(Harm: string, messages: readonly string[]): void {
  const accepted = getChange()?.accepted.map(({ Message }) => Message) ?? [];
  const open = messages.filter((message) => !accepted.includes(message));
  const questions = open.map((Message) => ({ Harm, Message, IsQuestion: true }));
  if (open.length) throw new ApiError(409, open.join("\n"), questions);
}

/** Whether an error says that an object does not exist. */
export function isAbsence(error: unknown): boolean {
  return error instanceof ApiError && error.status === 404;
}

/** Counts the responses with status 401, after which the session has to be checked. */
export const rejections = signal(0);

/** The half of the session token that is not in the cookie. Neither half works alone. */
export function csrfToken(): string {
  return localStorage.getItem(CSRF_KEY) ?? "";
}

export function setCsrfToken(token: string): void {
  if (token) localStorage.setItem(CSRF_KEY, token);
  else localStorage.removeItem(CSRF_KEY);
}

/** Appends a query. Empty values are left out, and objects (`filters`) are sent as JSON. */
export function withQuery(path: string, query: Query = {}): string {
  const params = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined || value === false || value === "") continue;
    if (typeof value === "object") params.set(name, JSON.stringify(value));
    else params.set(name, value === true ? "1" : String(value));
  }
  return params.size ? `${path}${path.includes("?") ? "&" : "?"}${params}` : path;
}

/** Returns a successful response, for streams and downloads. Throws `ApiError` otherwise. */
export async function request(method: string, path: string, options: Options = {}) {
  const { body, signal } = options;
  const change = method === "GET" ? undefined : getChange();
  const consent = method !== "GET" && {
    ask: true,
    accept: formatHarms(change?.accepted),
    force: change?.isForced,
  };
  const query = { ...consent, ...options.query };
  const headers = new Headers();
  if (csrfToken()) headers.set("Swarm-CSRF-Token", csrfToken());
  const isJson = body !== undefined && !(body instanceof Blob);
  if (isJson) headers.set("Content-Type", "application/json");
  let response: Response;
  try {
    const init = { method, headers, signal, body: isJson ? JSON.stringify(body) : (body as Blob) };
    response = await fetch(withQuery(path, query), { ...init, cache: "no-store" });
  } catch (error) {
    throw signal?.aborted ? error : new ApiError(0, "The manager cannot be reached.");
  }
  if (response.status === 401) rejections.value++;
  if (response.status >= 400) throw await readError(response);
  if (change && !options.query?.dryRun) change.isMade = true;
  return response;
}

async function readError(response: Response): Promise<ApiError> {
  const isJson = response.headers.get("Content-Type")?.includes("json");
  const body = isJson ? await response.json() : { message: await response.text() };
  const text = body.message || `The request failed with status ${response.status}.`;
  return new ApiError(response.status, text, body.Consequences);
}

async function json<T>(method: string, path: string, options: Options): Promise<T> {
  const change = method === "GET" || options.query?.dryRun ? undefined : getChange();
  const text = await (await request(method, path, options)).text();
  const answer = text ? JSON.parse(text) : undefined;
  // The findings about a compose file are objects, and belong to its lines.
  for (const warning of answer?.Warnings ?? [])
    if (typeof warning === "string") change?.warnings.add(warning);
  return answer;
}

export function get<T>(path: string, options: Options = {}): Promise<T> {
  return json("GET", path, options);
}

export function post<T = void>(path: string, body?: unknown, options: Options = {}): Promise<T> {
  return json("POST", path, { ...options, body });
}

export function del<T = void>(path: string, options: Options = {}): Promise<T> {
  return json("DELETE", path, options);
}
