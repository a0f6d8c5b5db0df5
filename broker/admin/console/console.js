// The console's theme, confirmations, keyboard shortcut and live charts. The pages work without it.
"use strict";

const POLL_MS = 2000;
const WINDOW_MS = 60000;
const REFRESH_MS = 5000;

/**
 * @typedef {[number | null, number]} Bucket A latency's upper bound in seconds, and its count.
 * @typedef {{messagesIn: number, messagesOut: number, backlogMessages: number}} Activity
 * @typedef {{id: string, error?: string, activity: Activity, publishLatency: Bucket[]}} Broker
 * @typedef {{time: number, activity: Activity, brokers: Broker[]}} Sample
 * @typedef {{time: number, values: (number | null)[]}} Point
 */

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", dataset.theme);
}

/**
 * Estimates a percentile in milliseconds, by interpolation within its bucket.
 * @param {Bucket[]} buckets
 * @param {number} share
 */
function percentile(buckets, share) {
  let [rank, lower] = [share * buckets.reduce((sum, [, count]) => sum + count, 0), 0];
  for (const [upper, count] of buckets) {
    if (count > 0 && rank <= count) return 1000 * (lower + (((upper ?? lower) - lower) * rank) / count);
    [rank, lower] = [rank - count, upper ?? lower];
  }
  return null;
}

/**
 * The values of each chart between two samples. Counters fall when a topic is unloaded.
 * @param {Sample} before
 * @param {Sample} now
 */
function measure(before, now) {
  const seconds = (now.time - before.time) / 1000;
  const rates = [0, 0];
  /** @type {Bucket[]} */
  const buckets = [];
  for (const broker of now.brokers) {
    const old = before.brokers.find((other) => other.id === broker.id);
    if (!old || old.error || broker.error) continue;
    rates[0] += Math.max(0, broker.activity.messagesIn - old.activity.messagesIn) / seconds;
    rates[1] += Math.max(0, broker.activity.messagesOut - old.activity.messagesOut) / seconds;
    broker.publishLatency.forEach(([upper, count], index) => {
      buckets[index] = [upper, (buckets[index]?.[1] ?? 0) + Math.max(0, count - old.publishLatency[index][1])];
    });
  }
  return { rate: rates, latency: [percentile(buckets, 0.5), percentile(buckets, 0.99)], backlog: [now.activity.backlogMessages] };
}

/**
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {string} text
 */
function shape(name, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, String(value));
  element.textContent = text;
  return element;
}

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @param {string} id
 * @param {string[]} labels
 * @param {Point[]} points
 */
function draw(id, labels, points) {
  const last = points[points.length - 1];
  const highest = Math.max(0, ...points.flatMap((point) => point.values.map((value) => value ?? 0))) || 1;
  const step = 10 ** Math.floor(Math.log10(highest));
  const top = Math.ceil(highest / step) * step;
  const y = (/** @type {number} */ value) => 148 - (138 * value) / top;
  const shapes = [0, top / 2, top].flatMap((value) => [
    shape("line", { x1: 40, x2: 358, y1: y(value), y2: y(value) }),
    shape("text", { x: 34, y: y(value) + 4, "text-anchor": "end" }, compact.format(value)),
  ]);
  shapes.push(shape("text", { x: 40, y: 165 }, "1 min ago"), shape("text", { x: 358, y: 165, "text-anchor": "end" }, "now"));
  const legend = labels.map((label, index) => {
    const line = points.flatMap(({ time, values }) => {
      const value = values[index];
      return value === null ? [] : [[358 - (318 * (last.time - time)) / WINDOW_MS, y(value)]];
    });
    const area = line.length ? [[line[0][0], y(0)], ...line, [line[line.length - 1][0], y(0)]] : [];
    const style = `series-${index}`;
    shapes.push(shape("polygon", { class: style, points: area.join(" ") }), shape("polyline", { class: style, points: line.join(" ") }));
    const [entry, value] = [document.createElement("span"), last.values[index]];
    entry.className = style;
    entry.textContent = `${value === null ? "no" : compact.format(value)} ${label}`;
    return entry;
  });
  document.querySelector(`#${id} svg`)?.replaceChildren(...shapes);
  document.querySelector(`#${id} .legend`)?.replaceChildren(...legend);
}

/** @param {HTMLElement} warning Shown while the server does not answer. */
async function runCharts(warning) {
  const labels = { rate: ["in", "out"], latency: ["median", "p99"], backlog: ["messages"] };
  /** @type {Sample[]} */
  let samples = [];
  for (;;) {
    if (!document.hidden) {
      const answer = await fetch("/console/live.json").then((response) => response.json()).catch(() => null);
      warning.hidden = answer !== null;
      if (answer) samples = [...samples.filter(({ time }) => time > Date.now() - WINDOW_MS - POLL_MS), { ...answer, time: Date.now() }];
      const measured = samples.slice(1).map((now, index) => ({ time: now.time, ...measure(samples[index], now) }));
      for (const id of /** @type {const} */ (["rate", "latency", "backlog"])) {
        if (measured.length) draw(id, labels[id], measured.map((point) => ({ time: point.time, values: point[id] })));
      }
    }
    await new Promise((resolve) => setTimeout(resolve, samples.length === 1 && warning.hidden ? POLL_MS / 4 : POLL_MS));
  }
}

/** Reloads the part of a page that shows progress, unless the keyboard focus is in it. */
async function refresh() {
  const part = document.querySelector("#live[data-refresh]");
  if (!part || document.hidden || part.contains(document.activeElement)) return;
  const html = await fetch(location.href).then((response) => response.text()).catch(() => "");
  const fresh = new DOMParser().parseFromString(html, "text/html").getElementById("live");
  if (fresh) part.replaceWith(fresh);
}

document.addEventListener("submit", (event) => {
  const question = event.submitter?.closest("[data-confirm]")?.getAttribute("data-confirm");
  if (question && !confirm(question)) event.preventDefault();
});

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("[data-search]");
  if (event.key === "/" && search instanceof HTMLElement && !document.activeElement?.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

document.addEventListener("DOMContentLoaded", () => {
  document.getElementById("theme")?.addEventListener("click", switchTheme);
  document.querySelector("[data-back]")?.addEventListener("click", (event) => {
    if (history.length < 2) return;
    event.preventDefault();
    history.back();
  });
  const warning = document.getElementById("stale");
  if (warning) runCharts(warning);
  setInterval(refresh, REFRESH_MS);
});
