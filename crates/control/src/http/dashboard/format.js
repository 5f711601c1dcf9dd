// Formats numbers and times for display. An unknown value is shown as a dash.

/** @typedef {(value: number | null | undefined) => string} Format */

const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric" });

/** @type {(format: (value: number) => string) => Format} */
const optional = (format) => (value) => (value == null ? "–" : format(value));

/** @type {(units: [number, string][]) => Format} Units are sizes with suffixes, smallest first. */
const scaled = (units) =>
  optional((value) => {
    const [size, suffix] = units.findLast(([size]) => value >= size) ?? units[0];
    const number = value / size;
    return `${Number(number.toFixed(number < 10 ? 2 : number < 100 ? 1 : 0))}${suffix}`;
  });

const powers = (base, suffixes) => scaled(suffixes.map((suffix, idx) => [base ** idx, suffix]));

export const count = optional(WHOLE.format);
export const compact = powers(1000, ["", "k", "M", "G"]);
export const bytes = powers(1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const micros = powers(1000, [" µs", " ms", " s"]);
export const millis = scaled([
  [1, " ms"],
  [1000, " s"],
  [60_000, " min"],
  [3_600_000, " h"],
  [86_400_000, " d"],
]);
export const percent = optional((ratio) => `${Number((ratio * 100).toFixed(1))}%`);
export const clock = optional(CLOCK.format);

/** Formats Unix milliseconds as local time, with the date unless it is today. */
export const time = optional((ms) =>
  DAY.format(ms) === DAY.format() ? clock(ms) : `${DAY.format(ms)} ${clock(ms)}`,
);

/** @type {(number: number, noun: string) => string} */
export const plural = (number, noun) =>
  `${count(number)} ${number === 1 ? noun : `${noun.replace(/(?<=[^aeiou])y$/, "ie")}s`}`;

/** @type {(text: string) => string} */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @type {(list: string[]) => string} Lists a few nodes by name, and counts many. */
export const names = (list) => (list.length > 4 ? `${list.length} nodes` : list.join(", "));
