// Questions to the daemon, to `meshsim view`, or to the answers that a report holds.
export const session = { token: "", mayAct: false, answers: null };

// Set by main.jsx: something that is drawn has changed.
export const changes = { notify() {} };

export function fromBase64(text) {
  const raw = atob(text);
  const data = new Uint8Array(raw.length);
  for (let i = 0; i < raw.length; i++) data[i] = raw.charCodeAt(i);
  return data;
}

// Reads or writes a setting. A browser may forbid that: then it lasts as long as the page.
// All tabs share `localStorage`, and each has its own `sessionStorage`.
export function stored(key, value, storage = "localStorage") {
  try {
    if (value !== undefined) window[storage].setItem(key, value);
    return window[storage].getItem(key);
  } catch {
    return null;
  }
}

const tabToken = (token) => stored("token", token, "sessionStorage");

export async function openSession() {
  const packed = document.querySelector("meta[name=answers]").content;
  if (packed) {
    const text = new Blob([fromBase64(packed)])
      .stream()
      .pipeThrough(new DecompressionStream("gzip"));
    const pairs = await new Response(text).json();
    session.answers = new Map(
      pairs.map(([question, answer]) => [JSON.stringify(question), answer]),
    );
    return;
  }
  const hash = new URLSearchParams(location.hash.slice(1));
  session.token = hash.get("token") ?? tabToken() ?? stored("token") ?? "";
  hash.delete("token");
  history.replaceState(null, "", `#${hash}`);
  const { token, read_token, may_act } = await ask("/session");
  Object.assign(session, { token, mayAct: may_act });
  tabToken(token);
  stored("token", read_token); // for a copied link, which has no token
}

export class NoAnswer extends Error {
  message = "No answer: the daemon or command behind this page has stopped.";
}

export async function request(method, path, body) {
  const headers = { authorization: `Bearer ${session.token}` };
  const response = await fetch(path, { method, body, headers, cache: "no-store" }).catch(() => {
    throw new NoAnswer();
  });
  if (!response.ok) throw Error((await response.json()).error.message);
  return response;
}

export async function ask(path, query = {}) {
  if (!session.answers)
    return (await request("GET", `${path}?${new URLSearchParams(query)}`)).json();
  const answer = session.answers.get(JSON.stringify([path, ...Object.values(query)]));
  if (!answer) throw Error("This report does not include that. To see it, run: meshsim view RUN");
  return answer;
}

export const act = async (path, body = {}) =>
  (await request("POST", path, JSON.stringify(body))).json();

const RETRY_MS = 10_000;

// Answers by their question, loaded one at a time. An old one is shown until the new one is there.
export class AnswerCache {
  #entries = new Map();
  #busy = false;

  constructor(size) {
    this.size = size;
  }

  // Returns the answer that is there, and loads nothing.
  peek(question) {
    return this.#entries.get(JSON.stringify(question))?.value;
  }

  // `load(old)` is called when `version` is new; with a version of null, any answer will do.
  // Its second argument is a function that shows a provisional answer meanwhile.
  get(question, version, load) {
    const key = JSON.stringify(question);
    const entry = this.#entries.get(key) ?? {};
    this.#entries.delete(key);
    this.#entries.set(key, entry);
    if (this.#entries.size > this.size) this.#entries.delete(this.#entries.keys().next().value);
    const isFresh = entry.version === version || (version === null && entry.value);
    if (!this.#busy && (!isFresh || entry.retryAt < performance.now())) {
      this.#busy = true;
      const old = entry.value;
      load(old, (value) => {
        entry.value = value;
        changes.notify();
      })
        .then(
          (value) => ({ value, error: null, retryAt: Infinity }),
          (error) => ({ value: old, error: error.message, retryAt: performance.now() + RETRY_MS }),
        )
        .then((result) => {
          Object.assign(entry, result, { version });
          this.#busy = false;
          changes.notify();
        });
    }
    return entry;
  }
}
