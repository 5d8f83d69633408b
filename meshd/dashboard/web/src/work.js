// Shards as bars, in a row for each node. Those that run at once get lanes of their own.
import { duration } from "./format.js";

const LANES_MAX = 8;
const BARS_MAX = 400_000;

// Other nodes do not report when a shard starts, so until its end the last sight of it waiting counts.
export const startOf = (bar) => bar.started ?? bar.waited ?? bar.held;

export class Work {
  bars = new Map();
  rows = new Map(); // by node
  jobs = new Map();
  waits = {}; // what a shard that a node holds waits for, by the number of its bar
  from = Infinity; // the start of the earliest job that has been shown
  version = 0;

  add(packed) {
    const touched = new Set();
    for (const [number, job, shard, node, origin, held, started, finished, code] of packed) {
      if (!this.jobs.has(job))
        this.jobs.set(job, { colour: this.jobs.size, origin, from: held, to: held });
      if (!this.rows.has(node)) this.rows.set(node, { node, bars: [], lanes: 1 });
      const summary = this.jobs.get(job);
      const bar = {
        number,
        job,
        shard,
        node,
        origin,
        held,
        started,
        finished,
        code,
        lane: 0,
      };
      if (this.bars.has(number)) Object.assign(this.bars.get(number), bar);
      else {
        this.bars.set(number, bar);
        this.rows.get(node).bars.push(bar);
      }
      summary.from = Math.min(summary.from, held, startOf(bar));
      this.from = Math.min(this.from, summary.from);
      summary.to = Math.max(summary.to, finished ?? held);
      touched.add(this.rows.get(node));
    }
    for (const [number, bar] of this.bars) {
      if (this.bars.size <= BARS_MAX) break;
      this.bars.delete(number);
      touched.add(this.rows.get(bar.node));
    }
    for (const row of touched) this.#arrange(row);
    if (touched.size) this.version++;
  }

  setWaits(waits, t) {
    this.waits = waits;
    const bars = Object.keys(waits).flatMap((number) => this.bars.get(+number) ?? []);
    for (const bar of bars) bar.waited = t;
    for (const node of new Set(bars.map((bar) => bar.node))) this.#arrange(this.rows.get(node));
    if (bars.length) this.version++;
  }

  #arrange(row) {
    row.bars = row.bars
      .filter((bar) => this.bars.has(bar.number))
      .sort((a, b) => startOf(a) - startOf(b));
    const ends = [];
    row.bars.forEach((bar, k) => {
      const free = ends.findIndex((end) => end <= startOf(bar));
      bar.lane = free >= 0 ? free : ends.length < LANES_MAX ? ends.length : k % LANES_MAX;
      ends[bar.lane] = bar.finished ?? Infinity;
    });
    row.lanes = ends.length;
  }

  // Gives other colours to those of some jobs that share one, which keeps that of the first.
  distinguish(ids, colours) {
    const jobs = ids.flatMap((id) => this.jobs.get(id) ?? []);
    const hasColour = (colour) => (job) => job.colour % colours === colour % colours;
    jobs.forEach((job, k) => {
      if (!jobs.slice(0, k).some(hasColour(job.colour))) return;
      job.colour = [...Array(colours).keys()].find((colour) => !jobs.some(hasColour(colour)));
      this.version++;
    });
  }

  // Returns the bars of a job, or only those of one of its shards.
  barsOf(job, shard) {
    return [...this.bars.values()].filter(
      (bar) => bar.job === job && bar.shard === (shard ?? bar.shard),
    );
  }

  outcomeOf(bar) {
    if (bar.code === "ok") return duration(bar.finished - startOf(bar));
    return bar.code || (bar.number in this.waits ? "waiting" : "at work");
  }
}
