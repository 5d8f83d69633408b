// Finds a node or a job by name, a route as "A to B", a pair as "A and B".
import { useState } from "preact/hooks";
import { jobs, mesh } from "../mesh.js";
import { idAndTime } from "./jobs.jsx";
import { namesLike } from "../shells.js";
import { select } from "../view.js";

const SHOWN = 7;
const LETTERS = [..."abcdefghijklmnopqrstuvwxyz"];
const { compare } = new Intl.Collator("en", { sensitivity: "base" });

// Returns a text in lower case and without accents. Collation also knows those of ø and ł.
const plain = (text) =>
  text
    .toLowerCase()
    .normalize("NFD")
    .replace(/\p{Mark}/gu, "")
    .replace(/\P{ASCII}/gu, (sign) => LETTERS.find((each) => !compare(each, sign)) ?? sign);

function choose([, kind, ids]) {
  select(kind, ids);
  document.getElementById("why").focus();
}

function matches(text, names, shells) {
  if (!text) return mesh.scene.routes.map((ends) => [ends.join(" to "), "route", ends]);
  const like = (word) =>
    [...new Set([...names, ...namesLike(shells, word.trim())])]
      .filter((name) => plain(name).includes(word.trim()))
      .sort((a, b) => a.length - b.length)
      .slice(0, SHOWN);
  const [, first, word, second] = text.match(/^(.+) (to|and)\b(.*)$/) ?? [];
  const [from] = word ? like(first) : [];
  return [
    ...like(text).map((name) => [name, "node", [name]]),
    ...(from ? like(second) : [])
      .filter((to) => to !== from)
      .map((to) => [`${from} ${word} ${to}`, word === "to" ? "route" : "pair", [from, to]]),
    ...jobs()
      .filter((job) => plain(`${job.name} ${job.job}`).includes(text))
      .map((job) => [
        `${job.name ?? ""} ${idAndTime(job.job, job.submitted_at)}`,
        "job",
        [job.job],
      ]),
  ].slice(0, SHOWN);
}

export function Search({ names, shells }) {
  const [text, setText] = useState(null);
  const [at, setAt] = useState(0);
  const found = text === null ? [] : matches(plain(text.trim()), names, shells);
  function onKeyDown({ key, target }) {
    if (key === "ArrowDown") setAt(Math.min(at + 1, found.length - 1));
    if (key === "ArrowUp") setAt(Math.max(at - 1, 0));
    if (key === "Enter" && found[at]) choose(found[at]);
    if (key === "Escape") target.blur();
  }
  function onInput({ target }) {
    setText(target.value);
    setAt(0);
  }
  return (
    <div id="find">
      <input
        id="search"
        role="combobox"
        aria-label="Find"
        aria-controls="found"
        aria-expanded={text !== null}
        placeholder="Find a node, job, or A to B"
        autocomplete="off"
        spellcheck={false}
        value={text ?? ""}
        onInput={onInput}
        onFocus={onInput}
        onBlur={() => setText(null)}
        onKeyDown={onKeyDown}
      />
      <kbd>/</kbd>
      <ul
        id="found"
        role="listbox"
        hidden={!text && !found.length}
        onMouseDown={(event) => event.preventDefault()}
      >
        {found.map(([title, kind], k) => (
          <li role="option" aria-selected={k === at} onClick={() => choose(found[k])}>
            {title}
            <span>{kind}</span>
          </li>
        ))}
        {!found.length && <li>Nothing has this name</li>}
      </ul>
    </div>
  );
}
