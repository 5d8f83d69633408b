// Colours of the drawings; those of the panels are in style.css. Jobs and states differ in
// lightness and shape too, so that they hold for colour-blind people and in print.
const LOOKS = {
  dark: {
    id: "dark",
    space: "rgb(8,13,20)",
    sea: ["rgb(21,60,92)", "rgb(13,36,60)"],
    land: "rgb(54,92,106)",
    coast: "rgb(128,172,182)",
    halo: [
      "rgba(92,152,200,.62)",
      "rgba(74,134,186,.27)",
      "rgba(60,110,160,.08)",
      "rgba(60,110,160,0)",
    ],
    air: 1,
    night: [4, 9, 17],
    nightDepth: 0.66,
    rim: 0.3,
    laser: "126,196,232",
    sat: "226,241,248",
    inclined: [58, 160, 245],
    polar: [196, 128, 255],
    zone: ["#59e0ae", "#ff6fae"],
    faint: 0.085,
    text: "#e8eff5",
    dim: "#a3b4c3",
    back: "rgba(8,13,20,.82)",
    casing: "rgba(8,13,20,.6)",
    route: "#ffc46b",
    fail: "#ff8a73",
    slow: "#d9a6ff",
    pick: "#ffffff",
    node: "#c8f06a",
    jobs: ["#6cb9ee", "#1f9372", "#e6a3c8", "#eadb6c", "#7268d6"],
  },
  light: {
    id: "light",
    space: "rgb(243,245,246)",
    sea: ["rgb(214,227,235)", "rgb(190,208,220)"],
    land: "rgb(247,248,245)",
    coast: "rgb(140,165,180)",
    halo: [
      "rgba(120,160,190,.5)",
      "rgba(140,175,200,.22)",
      "rgba(160,190,210,.08)",
      "rgba(160,190,210,0)",
    ],
    air: 0.8,
    night: [52, 74, 102],
    nightDepth: 0.32,
    rim: 0.16,
    laser: "14,82,130",
    sat: "10,44,70",
    inclined: [40, 120, 200],
    polar: [130, 80, 210],
    zone: ["#0b7f5e", "#c2186b"],
    faint: 0.13,
    text: "#14202b",
    dim: "#4d5d6b",
    back: "rgba(250,251,252,.88)",
    casing: "rgba(250,251,252,.7)",
    route: "#b8450a",
    fail: "#a3123a",
    slow: "#7a35b8",
    pick: "#0b1620",
    node: "#3f6d00",
    jobs: ["#3f9bdc", "#0a6b4e", "#c76aa0", "#b89a12", "#443c9e"],
  },
};
export const FONT = 'Inter, system-ui, "Segoe UI", Roboto, "Noto Sans", sans-serif';

// The more satellites there are for a globe's radius, the less light each of them and its lasers get.
export function lookOf(theme, satellites, radius, dpr) {
  const look = LOOKS[theme] ?? LOOKS.dark;
  const room = (radius / 270) * Math.sqrt(1584 / Math.max(1, satellites));
  return {
    ...look,
    dpr,
    faint: Math.min(0.42, look.faint * room * 2.1),
    dot: Math.max(1.2, Math.min(5, 2 * room ** 0.6)),
    core: Math.min(300, 300 * room),
  };
}
