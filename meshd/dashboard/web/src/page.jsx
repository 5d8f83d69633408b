// The page around the pictures: head, panel and the controls of time.
import { Fragment } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { session } from "./api.js";
import { lookOf } from "./draw/look.js";
import { clock, count, duration, iso, whole } from "./format.js";
import { isAway, isLive, mesh, now } from "./mesh.js";
import {
  idAndTime,
  isRemote,
  JobPanel,
  newestJobs,
  ShardPanel,
  shortLabel,
  showJob,
} from "./panels/jobs.jsx";
import { NodePanel, PairPanel } from "./panels/network.jsx";
import { Overview } from "./panels/overview.jsx";
import { RegionPanel } from "./panels/regions.jsx";
import { RoutePanel } from "./panels/route.jsx";
import { Search } from "./panels/search.jsx";
import { isPolar } from "./draw/shell_layer.js";
import { satellitesIn } from "./shells.js";
import {
  address,
  change,
  goLive,
  goTo,
  play,
  select,
  setLayout,
  togglePlay,
  toggleTheme,
  view,
} from "./view.js";

const PANELS = {
  route: RoutePanel,
  pair: PairPanel,
  node: NodePanel,
  job: JobPanel,
  shard: ShardPanel,
  region: RegionPanel,
};
const KEYS = [
  ["space", "play, pause"],
  ["l", "live"],
  ["1 2 3", "1, 10, 60 times as fast"],
  [", .", "half a minute back, ahead"],
  ["< >", "five minutes back, ahead"],
  ["p n", "previous, next change or event"],
  ["[ ]", "more, less time on the axis (or the wheel on it)"],
  ["arrows + −", "turn, zoom"],
  ["g f", "globe, flat graph"],
  ["/", "find"],
  ["r", "next route"],
  ["w", "more room for shards"],
  ["t", "light, dark"],
  ["esc", "overview"],
];

const SITES = [
  ["occupied", "site with a node"],
  ["", "unmarked: no node is known"],
];

const Icon = ({ label, path, onClick, id }) => (
  <button class="round" id={id} title={label} aria-label={label} onClick={onClick}>
    <svg viewBox="0 0 20 20">
      <path d={path} />
    </svg>
  </button>
);

const Choice = ({ label, options, value, onChoose }) => (
  <div class="choice" id={label} role="group" aria-label={label}>
    {options.map(([each, text]) => (
      <button aria-pressed={each === value} onClick={() => onChoose(each)}>
        {text}
      </button>
    ))}
  </div>
);

function latticeFactsOf({ frame, nodes }) {
  const failed = [...nodes.values()].filter((node) => node.state).length;
  return [
    count(satellitesIn(frame.shells), "satellite"),
    `${count(nodes.size, "daemon")} known`,
    failed && `${whole(failed)} not answering`,
  ];
}

function planFactsOf({ frame, nodes, loads, failed, slowed }) {
  const links = `${count(loads.length, "link")}${nodes.size < frame.names.length ? " predicted" : ""}`;
  const behind = [...nodes.values()].filter((node) => node.behind).length;
  return [
    frame.hasOrbits && count(frame.satellites, "satellite"),
    count(nodes.size, isLive() ? "daemon" : "node"),
    behind && `${whole(behind)} behind`,
    links,
    failed.length && `${whole(failed.length)} failed`,
    slowed.length && `${whole(slowed.length)} slowed`,
  ];
}

function factsOf(snapshot) {
  return [
    mesh.scene.title,
    ...(snapshot.frame.shells ? latticeFactsOf : planFactsOf)(snapshot),
    mesh.scene.troubled && `${whole(mesh.scene.troubled)} with problems`,
    isLive() && !session.mayAct && "read only",
  ]
    .filter(Boolean)
    .join(" · ");
}

function offset() {
  const ahead = view.t - now();
  if (!isLive()) return `${duration(view.t - mesh.scene.start_s)} into the run`;
  if (view.live)
    return mesh.scene.speed === 1 ? "" : `mission time runs ${mesh.scene.speed} times as fast`;
  if (view.t < mesh.changeTimes[0])
    return `${duration(-ahead)} ago; states as at ${clock(mesh.changeTimes[0])}`;
  return ahead > 0 ? `predicted, +${duration(ahead)}` : `${duration(-ahead)} ago`;
}

function CopyLink() {
  const [copied, setCopied] = useState(false);
  async function copy() {
    try {
      await navigator.clipboard.writeText(address());
      setCopied(true);
      setTimeout(() => setCopied(false), 1500);
    } catch {
      prompt("The link to this view:", address());
    }
  }
  return (
    <button class="plain" title="Time, selection and camera; never the token" onClick={copy}>
      {copied ? "Copied" : "Copy link"}
    </button>
  );
}

function NewestJob({ id }) {
  const { jobs } = lookOf(view.theme);
  const { colour } = mesh.work.jobs.get(id) ?? {};
  return (
    <li>
      <button class="go" title={idAndTime(id)} onClick={() => showJob(id)}>
        <i style={{ background: jobs[colour % jobs.length] ?? "none" }} />
        {shortLabel(id)}
        {isRemote(id) && " (remote job)"}
      </button>
    </li>
  );
}

// Says how far the cursor is from the present or the start. It stands out if a daemon's page is not live.
const Offset = () => (
  <span id="ahead">
    {isLive() && !view.live ? (
      <button id="paused" onClick={goLive}>
        <b>{view.playing ? "Not live" : "Paused"}:</b> {offset()}. <u>Go live</u>
      </button>
    ) : (
      offset()
    )}
  </span>
);

// The panel stays in place, and takes the focus of a button that goes. Each selection starts at its top.
function Why({ snapshot, route }) {
  const Panel = PANELS[view.kind] ?? Overview;
  const key = view.kind + view.ids;
  const element = useRef();
  useLayoutEffect(() => void element.current.scrollTo(0, 0), [key]);
  const hasFocus = () => element.current?.contains(document.activeElement);
  const hadFocus = hasFocus();
  useLayoutEffect(() => {
    if (hadFocus && !hasFocus()) element.current.focus({ preventScroll: true });
  });
  return (
    <aside id="why" tabindex="-1" ref={element}>
      <Fragment key={key}>
        {view.kind && (
          <button class="go sub back" onClick={() => select()}>
            ‹ Overview
          </button>
        )}
        {snapshot && <Panel snapshot={snapshot} route={route} />}
      </Fragment>
    </aside>
  );
}

function TimeControls({ jump }) {
  const newest = newestJobs(4);
  mesh.work.distinguish(newest.toReversed(), lookOf(view.theme).jobs.length);
  return (
    <div id="time">
      <Icon
        label="Previous change or event"
        path="M5 5v10M15 5v10l-8-5z"
        onClick={() => jump(-1)}
      />
      <Icon
        id="play"
        label={view.playing ? "Pause" : "Play"}
        path={view.playing ? "M5 3.5h3.6v13H5zM11.4 3.5H15v13h-3.6z" : "M5.5 3.2v13.6L16.5 10z"}
        onClick={togglePlay}
      />
      <Icon label="Next change or event" path="M15 5v10M5 5v10l8-5z" onClick={() => jump(1)} />
      {isLive() && (
        <button id="live" aria-pressed={view.live && !mesh.trouble} onClick={goLive}>
          <i />
          Live
        </button>
      )}
      <time id="clock" title={iso(view.t)}>
        {clock(view.t)} <small>UTC</small>
      </time>
      <Offset />
      <ul id="jobs" aria-label="Newest jobs">
        {newest.map((id) => (
          <NewestJob id={id} />
        ))}
      </ul>
      {mesh.work.bars.size > 0 && (
        <button
          class="plain"
          id="work"
          title="More room for shards (w). On the right: shards allocated on slots"
          aria-pressed={view.tall}
          onClick={() => change({ tall: !view.tall })}
        >
          {count(mesh.work.bars.size, "shard run")}
        </button>
      )}
      {isLive() && mesh.scene.sky && (
        <button class="plain" onClick={() => goTo(view.t + 1200)}>
          +20 min
        </button>
      )}
      <Choice
        label="speed"
        options={[1, 10, 60].map((rate) => [rate, `${rate}×`])}
        value={view.rate}
        onChoose={play}
      />
    </div>
  );
}

// Returns the lines of the legend, each as the class of its mark and its text.
function legendOf(shells) {
  if (shells && view.layout === "graph")
    return [["ramp", "Known daemons and the route only: all satellites would not fit"]];
  if (shells) {
    const family = (mark, text, belongs) => {
      const total = satellitesIn(shells.filter(belongs));
      return total ? [[mark, `${whole(total)} ${text}`]] : [];
    };
    return [
      ...family("inclined", "inclined", (shell) => !shell.relay && !isPolar(shell)),
      ...family("polar", "polar", (shell) => !shell.relay && isPolar(shell)),
      ...family("relay", "relays", (shell) => shell.relay),
      ["cut", "failed path"],
      ["zone", "zone load, idle to full"],
      [
        "",
        view.live
          ? `${whole(mesh.scene.zones.length)} of ${whole(mesh.scene.zones_total)} zones known`
          : "known only live",
      ],
    ];
  }
  const sky = mesh.scene.has_orbits
    ? [
        ["soon", "opens in a minute"],
        ["shade", "sunlit, in eclipse"],
        ["place", "ground station"],
      ]
    : [];
  return [
    ["ramp", "traffic, where known"],
    ["cut", "failed"],
    ...(isLive() ? [["full", "full"]] : []),
    ["work", "holds shards"],
    ...sky,
  ];
}

export function Page({ snapshot, route, notice, jump }) {
  const { has_orbits, is_lattice } = mesh.scene;
  const troubled = [...(snapshot?.nodes.values() ?? [])].filter((node) => node.state);
  const legend = [
    ...legendOf(snapshot?.frame.shells),
    ...(snapshot?.slowed.length ? [["slowed", "slowed"]] : []),
    ...(troubled.some(isAway) ? [["away", "node that has died or left"]] : []),
    ...(troubled.every(isAway) ? [] : [["suspect", "node that is silent"]]),
    ...(snapshot?.hasVacant ? SITES : []),
  ];
  return (
    <>
      <header>
        <h1>meshd</h1>
        <p id="facts">{snapshot && factsOf(snapshot)}</p>
        {has_orbits && (
          <Choice
            label="view"
            options={[
              ["globe", "Globe"],
              ["graph", "Graph"],
            ]}
            value={view.layout}
            onChoose={setLayout}
          />
        )}
        <Search names={snapshot?.names ?? []} shells={snapshot?.frame.shells ?? []} />
        <CopyLink />
        <Icon
          label="Light or dark"
          path="M10 3.8a6.2 6.2 0 0 1 0 12.4zM10 3.8a6.2 6.2 0 0 0 0 12.4a6.2 6.2 0 0 1 0-12.4"
          onClick={toggleTheme}
        />
        <button
          class="round"
          id="help"
          aria-label="Keys"
          onClick={() => document.querySelector("dialog").showModal()}
        >
          ?
        </button>
      </header>
      <main id="stage">
        <canvas />
        <canvas
          id="over"
          tabindex="0"
          role="img"
          aria-label="The mesh. The panel beside it has the same in words."
        />
        <p id="key" hidden={view.layout === "graph" && has_orbits && !is_lattice}>
          {legend.map(([mark, text]) => (
            <span>
              <i class={mark} />
              {text}
            </span>
          ))}
        </p>
        <p id="notice" role="alert" hidden={!notice}>
          {notice}
        </p>
      </main>
      <Why snapshot={snapshot} route={route} />
      <footer id="dock">
        <TimeControls jump={jump} />
        <canvas
          id="axis"
          class={route ? "trip" : ""}
          role="img"
          aria-label="Events and round trip over time"
        />
        <div id="lanes" class={view.tall ? "tall" : ""}>
          <div>
            <canvas role="img" aria-label="Shards by node over time" />
          </div>
        </div>
        <p id="tip" hidden />
      </footer>
      <dialog>
        <h2>Keys</h2>
        <dl>
          {KEYS.map(([key, what]) => (
            <>
              <dt>{key}</dt>
              <dd>{what}</dd>
            </>
          ))}
        </dl>
        <form method="dialog">
          <button>Close</button>
        </form>
      </dialog>
    </>
  );
}
