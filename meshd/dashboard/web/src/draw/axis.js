// One time axis for all: events, the round trip of the route, and who worked on what.
import { clock, duration, iso } from "../format.js";
import { isLive, jobName, LOSS, mesh, now } from "../mesh.js";
import { waitsOf } from "../routes.js";
import { change, goTo, select, view, wholeAxis, zoomAxis } from "../view.js";
import { startOf } from "../work.js";
import { FONT, lookOf } from "./look.js";
import * as marks from "./marks.js";
import { cleared } from "./stage.js";

const STEPS_S = [
  0.005, 0.02, 0.1, 0.5, 1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 10800, 43200, 86400,
  864000,
];
const EVENTS_Y = 30;
const [TRIP_TOP, TRIP_BOTTOM] = [46, 76];
const ROW = 16;
const CUT = /cut|partition|silent/;

export class Axis {
  #lanes = new OffscreenCanvas(1, 1); // the bars, kept while only the cursor moves
  #drawn = "";

  constructor(element) {
    [this.head, this.body] = element.querySelectorAll("canvas");
    this.scroller = element.querySelector("#lanes");
    this.tip = element.querySelector("#tip");
    this.scroller.onscroll = () => change({});
    this.head.onpointerdown = (event) => {
      this.head.setPointerCapture(event.pointerId);
      goTo(this.#eventAt(event)?.at_s ?? this.timeAt(event.offsetX));
    };
    this.head.onpointermove = (event) => {
      const found = this.#eventAt(event);
      this.#showTip(event, found && `${clock(found.at_s)} ${found.kind} ${found.text}`);
      if (event.buttons)
        goTo(Math.min(view.axis[1], Math.max(view.axis[0], this.timeAt(event.offsetX))));
    };
    this.head.ondblclick = () => change({ axis: wholeAxis() });
    this.head.onwheel = (event) => {
      event.preventDefault();
      const shift = this.timeAt(event.deltaX) - this.timeAt(0);
      view.axis = view.axis.map((edge) => edge + shift);
      zoomAxis(Math.exp(event.deltaY * 0.003), this.timeAt(event.offsetX));
      if (view.t < view.axis[0] || view.t > view.axis[1]) goTo(view.t);
    };
    this.body.onpointermove = (event) => {
      const bar = this.#barAt(event);
      this.#showTip(
        event,
        bar &&
          `${jobName(bar.job)}, shard ${bar.shard}: ${duration((bar.finished ?? now()) - startOf(bar))}, ${bar.code || "not finished"}`,
      );
    };
    this.body.onclick = (event) => {
      const [bar, row] = [this.#barAt(event), this.#rowAt(event)];
      if (bar) select("shard", [bar.job, String(bar.shard)]);
      else if (row && event.offsetX < this.left) select("node", [row.node]);
    };
    this.head.onpointerleave = this.body.onpointerleave = (event) => this.#showTip(event, "");
  }

  x(t) {
    return this.left + ((t - view.axis[0]) / (view.axis[1] - view.axis[0])) * this.wide;
  }

  timeAt(x) {
    return view.axis[0] + ((x - this.left) / this.wide) * (view.axis[1] - view.axis[0]);
  }

  #eventAt({ offsetX, offsetY }) {
    return mesh.events.findLast(
      (event) => Math.hypot(this.x(event.at_s) - offsetX, EVENTS_Y - offsetY) < 6,
    );
  }

  #rowAt({ offsetY }) {
    return this.rows[Math.floor((offsetY + this.scroller.scrollTop) / ROW)];
  }

  #barAt(event) {
    const row = this.#rowAt(event);
    const lane = Math.floor((((event.offsetY + this.scroller.scrollTop) % ROW) / ROW) * row?.lanes);
    const away = (bar) =>
      Math.max(
        0,
        this.x(startOf(bar)) - event.offsetX,
        event.offsetX - this.x(bar.finished ?? now()),
      ) +
      (bar.lane !== lane);
    const near = event.offsetX < this.left - 3 ? [] : row?.bars.filter((bar) => away(bar) < 6);
    return near?.sort((a, b) => away(a) - away(b))[0];
  }

  #showTip({ clientX, clientY }, text) {
    Object.assign(this.tip, { hidden: !text, textContent: text });
    Object.assign(this.tip.style, {
      left: `${Math.max(8, Math.min(clientX - 60, innerWidth - 310))}px`,
      bottom: `${innerHeight - clientY + 14}px`,
    });
  }

  draw(route, snapshot) {
    const width = this.head.clientWidth;
    const look = (this.look = lookOf(view.theme));
    Object.assign(this, {
      left: width < 600 ? 76 : 112,
      wide: width - (width < 600 ? 142 : 184),
      rows: [...mesh.work.rows.values()],
    });
    this.body.parentElement.style.height = `${this.rows.length * ROW}px`;
    const height = this.scroller.clientHeight;
    Object.assign(this.body.style, { width: `${width}px`, height: `${height}px` });
    const [head, body] = [
      cleared(this.head, width, this.head.clientHeight),
      cleared(this.body, width, height),
    ];
    this.#drawTicks(head, body);
    this.#drawEvents(head);
    if (route?.span?.waiting) this.#drawWaits(head, route.span);
    else if (route) this.#drawTrip(head, route);
    this.#drawRows(body, width, height, snapshot);
    for (const [g, top] of [
      [head, 18],
      [body, 0],
    ])
      this.#clipped(g, () => {
        g.fillStyle = `${look.dim}12`;
        if (isLive()) g.fillRect(Math.max(0, this.x(now())), top, width, 2000);
        g.fillStyle = look.text;
        g.fillRect(this.x(view.t) - 1, top, 2, 2000);
      });
  }

  #text(g, text, x, y, align = "right") {
    Object.assign(g, {
      font: `450 12px ${FONT}`,
      textAlign: align,
      textBaseline: "middle",
      fillStyle: this.look.dim,
    });
    while (align === "right" && text.length > 2 && g.measureText(text).width > x - 4)
      text = `…${text.slice(2)}`;
    // A label on the right is narrowed to fit, because a number cannot lose its digits.
    g.fillText(text, x, y, align === "left" ? this.head.clientWidth - x - 2 : undefined);
  }

  #clipped(g, paint) {
    g.save();
    g.beginPath();
    g.rect(this.left - 4, 0, this.wide + 8, 2000);
    g.clip();
    paint();
    g.restore();
  }

  #drawTicks(head, body) {
    const [from, to] = view.axis;
    const step = STEPS_S.find((each) => (each / (to - from)) * this.wide > 84) ?? to - from;
    for (let t = Math.ceil(from / step) * step; t <= to; t += step) {
      const label =
        step < 1
          ? iso(t).slice(14, 23)
          : step < 60
            ? clock(t)
            : iso(t)
                .slice(step < 43200 ? 11 : 5, 16)
                .replace("T", " ");
      this.#text(head, label, this.x(t), 9, "center");
      head.fillStyle = body.fillStyle = `${this.look.dim}24`;
      head.fillRect(Math.round(this.x(t)), 18, 1, 100);
      body.fillRect(Math.round(this.x(t)), 0, 1, 2000);
    }
  }

  // A cross is a link that failed, a square a loss, a ring anything else.
  #drawEvents(g) {
    this.#text(g, "Events", this.left - 12, EVENTS_Y);
    const taken = new Set();
    for (const { at_s, kind, text } of mesh.events) {
      const x = Math.round(this.x(at_s));
      if (at_s < view.axis[0] || at_s > view.axis[1] || taken.has(x + kind)) continue;
      taken.add(x + kind);
      g.fillStyle = this.look.fail;
      if (LOSS.test(kind)) g.fillRect(x - 4, EVENTS_Y - 4, 8, 8);
      else if (CUT.test(kind === "link-down" ? text : kind)) marks.cross(g, x, EVENTS_Y, this.look);
      else marks.spot(g, x, EVENTS_Y, 3, null, this.look.dim, 1.2);
    }
  }

  // The stays of a packet that is sent at the cursor, and a diamond at its arrival.
  #drawWaits(g, span) {
    const { look } = this;
    const y = (TRIP_TOP + TRIP_BOTTOM) / 2;
    const { arrives_s } = span.waiting;
    this.#text(g, "Packet", this.left - 12, y);
    this.#text(g, "arrives", this.left + this.wide + 10, y - 7, "left");
    this.#text(g, clock(arrives_s), this.left + this.wide + 10, y + 7, "left");
    this.#clipped(g, () => {
      for (const { node, from, to } of waitsOf(span, view.t)) {
        const [left, right] = [Math.max(this.left, this.x(from)), Math.min(9999, this.x(to))];
        const wait = `waits ${duration(to - from)}`;
        const fits = (text) => g.measureText(text).width < right - left - 8;
        const text = [`${wait} at ${node}`, wait].find(fits);
        g.fillStyle = `${look.route}44`;
        g.fillRect(left, y - 9, Math.max(0, right - left - 1), 18);
        if (text) this.#text(g, text, left + 4, y, "start");
      }
      marks.station(g, Math.min(9999, this.x(arrives_s)), y, look, true);
    });
  }

  // Predicted as a line, paler ahead; measured as dots, one way counted twice.
  #drawTrip(g, route) {
    const [from, to] = view.axis;
    const spans = route.spans.filter(
      (span) => span.path.length && span.finish_s > from && span.begin_s < to,
    );
    const dots = route.measured
      .filter(([at]) => from <= at && at <= to)
      .map(([at, ms, isRound]) => [at, isRound ? ms : 2 * ms]);
    const predicted = spans.flatMap((span) => [span.rtt_ms, span.rtt_end_ms]);
    this.#text(
      g,
      this.left < 100 ? "RTT" : "Round trip",
      this.left - 12,
      (TRIP_TOP + TRIP_BOTTOM) / 2,
    );
    if (!spans.length) return;
    const sorted = dots.map(([, ms]) => ms).sort((a, b) => a - b);
    const limit = 2 * Math.max(...predicted, sorted.length > 2 ? sorted[sorted.length >> 1] : 0);
    const usual = sorted.filter((ms) => ms < limit); // the others stand above the scale
    const [low, high] = [
      Math.floor(Math.min(...predicted, ...usual)),
      Math.floor(Math.max(...predicted, ...usual)) + 1,
    ];
    const point = (t, ms) => [
      this.x(t),
      Math.max(TRIP_TOP - 5, TRIP_BOTTOM - ((ms - low) / (high - low)) * (TRIP_BOTTOM - TRIP_TOP)),
    ];
    for (const ms of [low, high])
      this.#text(g, `${ms} ms`, this.left + this.wide + 10, point(0, ms)[1], "left");
    this.#clipped(g, () => {
      spans.forEach((span, k) => {
        const joint =
          spans[k - 1]?.finish_s === span.begin_s
            ? [point(span.begin_s, spans[k - 1].rtt_end_ms)]
            : [];
        marks.line(
          g,
          [[...joint, point(span.begin_s, span.rtt_ms), point(span.finish_s, span.rtt_end_ms)]],
          this.look.route + (span.begin_s > now() ? "88" : ""),
          1.5,
        );
      });
      for (const dot of dots) marks.spot(g, ...point(...dot), 1.6, this.look.text);
    });
  }

  #drawRows(g, width, height, snapshot) {
    const top = this.scroller.scrollTop;
    const rows = this.rows
      .map((row, k) => [row, k * ROW - top])
      .filter(([, y]) => y > -ROW && y < height);
    for (const [{ node }, y] of rows) {
      this.#text(g, node, this.left - 12, y + ROW / 2);
      const state = snapshot?.nodes.get(node);
      if (state?.slots)
        this.#text(
          g,
          state.state ?? `${state.allocated ?? 0}/${state.slots} slots`,
          this.left + this.wide + 10,
          y + ROW / 2,
          "left",
        );
    }
    const key = [
      mesh.work.version,
      view.axis,
      view.ids,
      view.theme,
      top,
      width,
      height,
      Math.round(this.x(Math.min(now(), view.axis[1]))),
    ].join();
    if (key !== this.#drawn) {
      const lanes = cleared(this.#lanes, width, height);
      this.#clipped(lanes, () => rows.forEach(([row, y]) => this.#drawBars(lanes, row, y)));
      this.#drawn = key;
    }
    g.drawImage(this.#lanes, 0, 0, width, height);
  }

  // Thin while it is allocated, full while it runs; dashed up to a cross if it came to nothing.
  #drawBars(g, row, top) {
    const { look } = this;
    const [high, until] = [(ROW - 4) / row.lanes, now()];
    const painted = new Float64Array(row.lanes); // a pixel is painted once, however many shards it has
    const job = ["job", "shard"].includes(view.kind) ? view.ids[0] : null;
    for (const bar of row.bars) {
      const [left, right] = [
        Math.max(0, this.x(startOf(bar))),
        Math.min(9999, this.x(bar.finished ?? until)),
      ];
      const isLost = bar.code && bar.code !== "ok";
      const isChosen = bar.job === job && bar.shard === +view.ids[1];
      if (right < this.left - 4 || (right < painted[bar.lane] && !isLost && !isChosen)) continue;
      const [y, wide] = [top + 2 + bar.lane * high, Math.max(2, right - left - 1)];
      painted[bar.lane] = Math.max(right, left + 1);
      g.globalAlpha = job && bar.job !== job ? 0.3 : 1;
      g.fillStyle = look.jobs[mesh.work.jobs.get(bar.job).colour % look.jobs.length];
      const held = Math.max(0, this.x(bar.held));
      if (held < left) g.fillRect(held, y + high / 2 - 0.5, left - held, 1);
      if (isLost) {
        marks.broken(g, [left, y + high / 2], [left + wide, y + high / 2], look, false);
        marks.cross(g, left + wide, y + high / 2, look);
      } else g.fillRect(left, y, wide, Math.max(1, high - 1));
      Object.assign(g, { strokeStyle: look.pick, lineWidth: 1.5 });
      if (isChosen) g.strokeRect(left - 2, y - 1.5, wide + 4, high + 2);
    }
  }
}
