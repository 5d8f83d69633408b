// Figures as people read them. Times are UTC.
export const iso = (t) => new Date(Math.round(t * 1000)).toISOString();
export const clock = (t) => iso(t).slice(11, 19);
export const dateTime = (t) => `${iso(t).slice(0, 10)} ${clock(t)} UTC`;
// A time of day, with its date unless that is the day of `today`.
export const clockOn = (t, today) =>
  iso(t).slice(0, 10) === iso(today).slice(0, 10) ? clock(t) : dateTime(t);
// A daemon's text, with each timestamp as `clockOn` writes it.
export const withClocks = (text, today) =>
  text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) => clockOn(Date.parse(at) / 1000, today));
export const whole = (value) => Math.round(value).toLocaleString("en");
export const count = (n, noun) => `${whole(n)} ${noun}${n === 1 ? "" : "s"}`;
// A delay in milliseconds, which gets a larger unit from one second on.
export const ms = (value, decimals = 1) =>
  value < 1000 ? `${value.toFixed(decimals)} ms` : duration(value / 1000);
export const shorten = (text, most) => (text.length > most ? `${text.slice(0, most - 1)}…` : text);
export const percent = (share) => `${Math.round(share * 100)}%`;

export function duration(seconds) {
  if (seconds < 1) return `${Math.round(Math.max(0, seconds) * 1000)} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${(seconds / 3600).toFixed(1)} h`;
}

export function bytes(size) {
  const power = Math.min(3, Math.floor(Math.log10(Math.max(1, size)) / 3));
  return `${(size / 1000 ** power).toFixed(power ? 1 : 0)} ${["B", "kB", "MB", "GB"][power]}`;
}
