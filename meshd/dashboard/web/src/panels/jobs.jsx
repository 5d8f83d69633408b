// The panels of a job and of a shard.
import { useState } from "preact/hooks";
import { act, AnswerCache, ask, request, session } from "../api.js";
import { bytes, clock, count, dateTime, duration, ms, shorten, whole } from "../format.js";
import { isListedSince, isLive, jobName, jobs, mesh, now } from "../mesh.js";
import { select, showPeriod, view } from "../view.js";
import { startOf } from "../work.js";
import { Action, Go, List, Row } from "./parts.jsx";
import { ExpectedStart } from "./regions.jsx";

const explanations = new AnswerCache(20);
const jobPath = (job, more) => `/v1/jobs/${encodeURIComponent(job)}/${more}`;
const GUEST =
  "Another daemon coordinates this job, and has its logs, results and placement details.";

export const progressOf = (job) =>
  `${isLive() ? "" : "in the end "}${job.status}, ${whole(job.counts.delivered ?? 0)} of ${whole(job.shards)}`;

const listed = (id) => jobs().find((job) => job.job === id);

// Whether this daemon has only run shards of a job. One that it lists may be led elsewhere too.
export const isRemote = (id) => mesh.work.jobs.get(id)?.origin === "guest" && !listed(id);

// A run or a remote job has no submission time, so the time of its first shard counts.
const submitTime = (id, submitted) =>
  submitted ? Date.parse(submitted) / 1000 : mesh.work.jobs.get(id)?.from;

// Returns a job's id and time, which tell jobs of one name apart.
export function idAndTime(id, submitted) {
  const t = submitTime(id, submitted);
  return Number.isFinite(t) ? `${id}, ${dateTime(t)}` : id;
}

// Returns a job's name with the start of its id, for places with little room.
export function shortLabel(id) {
  const name = jobName(id);
  return name === id ? shorten(id, 24) : `${shorten(name, 18)} ${id.slice(0, 6)}`;
}

// Returns the newest jobs, of those that this daemon lists and those that it has run for others.
export function newestJobs(most) {
  const own = jobs().map(({ job, submitted_at }) => [job, submitTime(job, submitted_at)]);
  const guests = [...mesh.work.jobs].filter(([, job]) => job.origin === "guest");
  const times = new Map([...guests.map(([id, job]) => [id, job.from]), ...own]);
  return [...times.keys()].sort((a, b) => (times.get(b) ?? 0) - (times.get(a) ?? 0)).slice(0, most);
}

// The list of jobs can show that a job has ended before the scene has brought any of its runs.
function periodOf(job) {
  if (!job?.ended_at) return {};
  return { from: Date.parse(job.submitted_at) / 1000, to: Date.parse(job.ended_at) / 1000 };
}

// A job that has ended fills the axis.
export function showJob(id) {
  const job = isLive() ? listed(id) : undefined;
  const { from, to } = mesh.work.jobs.get(id) ?? periodOf(job);
  const isRunning = isRemote(id)
    ? mesh.work.barsOf(id).some((bar) => !bar.code)
    : job?.status === "running";
  select("job", [id]);
  if (from && !(isLive() && isRunning)) showPeriod(from, to);
}

async function logs(job, shard) {
  const text = await (await request("GET", jobPath(job, "logs"))).text();
  const lines = text
    .split("\n")
    .filter(Boolean)
    .map((line) => JSON.parse(line))
    .filter((line) => shard === undefined || line.shard === null || line.shard === shard);
  // An entry without a shard is the daemon's notice of what the log lacks.
  const label = (line) => (line.shard === null ? "" : `[${line.shard}] `);
  return lines.length ? (
    <samp>{lines.map((line) => `${label(line)}${line.text.trimEnd()}\n`).join("")}</samp>
  ) : (
    "Nothing was written to standard error."
  );
}

// Saves a job's results as one file, and says what that file lacks.
async function download({ job, kind, status }) {
  const partial = status === "completed" ? "no" : "yes";
  const outputs = await ask(jobPath(job, "result"), { partial });
  const response = await request("GET", `/results/${encodeURIComponent(job)}?partial=${partial}`);
  const data = await response.blob().catch(() => {
    throw Error(`The download was interrupted. Try again, or run: meshd job result ${job}`);
  });
  const missing = outputs.filter((each) => !each.cid).map((each) => each.shard);
  const isArrays = outputs.every((each) => !each.cid || (each.kind ?? kind) === "onnx");
  const name = `${jobName(job)}${missing.length ? "-partial" : ""}.${isArrays ? "npz" : "out"}`;
  const link = Object.assign(document.createElement("a"), {
    href: URL.createObjectURL(data),
    download: name,
  });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  return [
    `${name}, ${bytes(data.size)}`,
    missing.length &&
      `It lacks ${count(missing.length, "shard")}: ${shorten(missing.join(", "), 80)}`,
    outputs.some((each) => each.files_cid) &&
      `For the other files in out/, run: meshd job result ${job} --out-files DIR${missing.length ? " --partial" : ""}`,
  ]
    .filter(Boolean)
    .join("\n");
}

// A shard's run on a node: how long it took, why it ended, or what it waits for.
const Run = ({ bar, title, children }) => (
  <Row title={title} value={mesh.work.outcomeOf(bar)} bad={bar.code && bar.code !== "ok"}>
    {[mesh.work.waits[bar.number], children].filter(Boolean).join("; ")}
  </Row>
);

// Returns how many of a running job's shards run, wait and have failed, as `meshd job show` does.
function countsOf({ counts, running, failed, led_by }) {
  const unfinished = counts.waiting + counts.offered + counts.held;
  if (led_by) return `${whole(unfinished)} unfinished; ${led_by} knows which of them run`;
  const text = `${whole(running)} running, ${whole(unfinished - running - failed)} waiting`;
  return failed ? `${text}, ${whole(failed)} failed` : text;
}

function originOf(id, job, openedAt) {
  if (job)
    return `Accepted by this daemon as ${id}${job.user ? ` for user ${job.user}` : ""}; results at ${job.sink_name}`;
  if (isRemote(id)) return GUEST;
  return isListedSince(openedAt)
    ? "This daemon does not list such a job. It may have been removed."
    : "Looking for the job…";
}

function JobActions({ job }) {
  const isRunning = job.status === "running";
  const isComplete = job.status === "completed";
  return (
    <>
      <Action task={() => logs(job.job)}>Logs</Action>
      {!isRunning && (isComplete || job.counts.delivered > 0) && (
        <Action task={() => download(job)}>{isComplete ? "Result" : "Partial result"}</Action>
      )}
      {isRunning && session.mayAct && (
        <Action
          question={`Cancel ${jobName(job.job)}?`}
          task={async () => (await act(jobPath(job.job, "cancel"))).status}
        >
          Cancel
        </Action>
      )}
      {["failed", "cancelled"].includes(job.status) && (
        <p class="outcome">
          To run the shards that have no result:<samp>meshd job retry {job.job}</samp>
        </p>
      )}
    </>
  );
}

const details = new AnswerCache(2);
const REFRESH_S = 5;
const timeOf = (text) => dateTime(Date.parse(text) / 1000);

// Returns the shards of a listed job as `meshd job show` has them, or only one of them.
function shardsOf(id, shard) {
  const job = isLive() && listed(id);
  if (!job) return [];
  const moment = `${mesh.scene.cursors.shards} ${Math.floor(Date.now() / 1000 / REFRESH_S)}`;
  const version = job.status === "running" ? moment : job.ended_at;
  const { value } = details.get(id, version, () => ask(`/v1/jobs/${encodeURIComponent(id)}`));
  return (value?.shard_list ?? []).filter((row) => (shard ?? row.shard) === row.shard);
}

// The passes that a running job's shards wait for, or only those of one shard.
function Passes({ job, shard }) {
  const rows = shardsOf(job, shard);
  const passes = new Map();
  for (const { next_pass: next, shard: number, expected_at: expected } of rows) {
    if (!next) continue;
    const key = JSON.stringify(next);
    if (!passes.has(key)) passes.set(key, { ...next, shards: [], expected: "" });
    const pass = passes.get(key);
    pass.shards.push(number);
    if (expected > pass.expected) pass.expected = expected;
  }
  if (!passes.size) return null;
  return (
    <List
      title="Waiting for passes"
      items={[...passes.values()].sort((a, b) => a.begins_at.localeCompare(b.begins_at))}
      row={(pass) => (
        <Row title={`${pass.source_name} to ${pass.target_name}`} value={timeOf(pass.begins_at)}>
          the {pass.carries} of{" "}
          {pass.shards.length > 1 ? count(pass.shards.length, "shard") : `shard ${pass.shards[0]}`}
          {pass.expected && `; result expected ${timeOf(pass.expected)}`}
        </Row>
      )}
    />
  );
}

const stateOf = ({ failed, code, phase, wall_ms }) =>
  failed ? code : wall_ms ? duration(wall_ms / 1000) : phase;

export function JobPanel() {
  const [id] = view.ids;
  const [openedAt] = useState(() => performance.now());
  const job = listed(id);
  const isRunning = isLive() && job?.status === "running";
  const bars = mesh.work.barsOf(id);
  const drawn = new Set(bars.map((bar) => bar.shard));
  // This daemon has seen no run of a shard that waits, or that another daemon has placed.
  const unseen =
    drawn.size < job?.shards ? shardsOf(id).filter((row) => !drawn.has(row.shard)) : [];
  const isDone = (each) => each.code === "ok" || each.phase === "delivered";
  const shards = [...bars, ...unseen].sort((a, b) => isDone(a) - isDone(b) || a.shard - b.shard);
  const link = ({ shard }, node) => (
    <Go kind="shard" ids={[id, String(shard)]}>
      {node ? `${shard} on ${node}` : shard}
    </Go>
  );
  return (
    <>
      <h2>{jobName(id)}</h2>
      {isLive() && <p class="sub">{originOf(id, job, openedAt)}</p>}
      {job && (
        <p class="next">
          <b>{progressOf(job)}</b> shards delivered
          {isRunning && <span class="block">{countsOf(job)}</span>}
          <span class="sub block">{job.message}</span>
          {job.late_message && <span class="sub block">Why it was late: {job.late_message}</span>}
          {job.wait && <span class="sub block">The job {job.wait.message}.</span>}
        </p>
      )}
      {isRunning && job.counts.waiting > 0 && <ExpectedStart job={id} />}
      {isRunning && <Passes job={id} />}
      {job && isLive() && <JobActions job={job} />}
      <List
        title="Shards"
        items={shards}
        row={(each) =>
          each.phase ? (
            <Row title={link(each, each.holder_name)} value={stateOf(each)} bad={each.failed} />
          ) : (
            <Run bar={each} title={link(each, each.node)} />
          )
        }
      />
    </>
  );
}

export function ShardPanel() {
  const [job, shard] = [view.ids[0], +view.ids[1]];
  const bars = mesh.work.barsOf(job, shard);
  const elsewhere = !isLive()
    ? "A run does not keep the candidates of its shards."
    : isRemote(job) && GUEST;
  const { value, error } = elsewhere
    ? { error: elsewhere }
    : explanations.get(view.ids, bars.length, () => ask(jobPath(job, "explain"), { shard }));
  return (
    <>
      <h2>
        Shard {shard} of{" "}
        <Go kind="job" ids={[job]}>
          {jobName(job)}
        </Go>
      </h2>
      <p class="sub">{error}</p>
      {!elsewhere && <Passes job={job} shard={shard} />}
      {!elsewhere && <Action task={() => logs(job, shard)}>Logs</Action>}
      <List
        title="Held by"
        items={bars}
        row={(bar) => (
          <Run bar={bar} title={<Go kind="node" ids={[bar.node]} />}>
            {`held from ${clock(bar.held)}, for ${duration((bar.finished ?? now()) - Math.min(bar.held, startOf(bar)))}`}
          </Run>
        )}
      />
      <List
        title="Candidates, and when the result would be there"
        items={value?.considered ?? []}
        row={(each) => (
          <Row
            title={each.chosen ? <b>{each.name}, chosen</b> : each.name}
            value={each.arrives_ms === null ? "" : ms(each.arrives_ms)}
          >
            {each.why}
          </Row>
        )}
      />
      <List
        title="Not candidates"
        items={value?.others ?? []}
        row={(each) => <Row title={each.name}>{each.why}</Row>}
      />
    </>
  );
}
