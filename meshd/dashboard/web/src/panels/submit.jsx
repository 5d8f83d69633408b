// Submits a job file with the files that it names.
import { act, request } from "../api.js";
import { shorten } from "../format.js";
import { select } from "../view.js";
import { useTask } from "./parts.jsx";

const JOB_FILE_BYTES_MAX = 1_000_000;
const pathOf = (file) => file.webkitRelativePath || file.name;
const depthOf = (file) => pathOf(file).split("/").length;

// Whether a file gives one of the keys that say what a job runs. In TOML, they precede all tables.
async function isJobFile(file) {
  if (!/\.(toml|json)$/i.test(file.name) || file.size > JOB_FILE_BYTES_MAX) return false;
  const text = await file.text();
  if (/\.json$/i.test(file.name)) return /"(kind|command|model|wasm|image|stages)"\s*:/.test(text);
  const [head] = text.split(/^\s*\[/m);
  return (
    /^\s*(kind|command|model|wasm|image|stages)\s*=/m.test(head) || /^\s*\[stages\b/m.test(text)
  );
}

// Returns the path of the job file, for which the name `job`, the top folder and TOML count first.
async function jobFileOf(chosen) {
  const documents = chosen.filter((file) => /\.(toml|json)$/i.test(file.name));
  const named = documents.filter((file) => /(^|\.)job\.\w+$/i.test(file.name));
  const isJob = await Promise.all(documents.map(isJobFile));
  const likely = [named, documents.filter((_, k) => isJob[k]), documents].find((all) => all.length);
  if (!likely) throw Error("Choose a job file, in TOML or JSON, with the files that it names.");
  const rank = (file) => 2 * depthOf(file) + /\.json$/i.test(file.name);
  const best = Math.min(...likely.map(rank));
  const found = likely.filter((file) => rank(file) === best).map(pathOf);
  if (found.length === 1) return found[0];
  const names = shorten(found.toSorted().join(", "), 300);
  throw Error(`Any of these may be the job file: ${names}. Choose only one, or call it job.toml.`);
}

async function submit(chosen) {
  const job = await jobFileOf(chosen);
  const files = [];
  for (const file of chosen) {
    const stored = await request("PUT", "/v1/blobs?temporary=true", file);
    files.push([pathOf(file), (await stored.json()).cid]);
  }
  select("job", [(await act("/job-files", { job, files: Object.fromEntries(files) })).job]);
}

export function Submit() {
  const [run, busy, outcome] = useTask();
  function onChange({ target }) {
    const chosen = [...target.files];
    target.value = "";
    if (chosen.length) run(() => submit(chosen));
  }
  const input = { type: "file", onChange, onClick: (event) => busy && event.preventDefault() };
  return (
    <>
      <h3>Submit a job, with the files that it names</h3>
      <label class="action" aria-disabled={busy}>
        Choose files
        <input multiple {...input} />
      </label>
      <label class="action" aria-disabled={busy}>
        Choose a folder
        <input webkitdirectory {...input} />
      </label>
      {outcome}
    </>
  );
}
