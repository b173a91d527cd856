// @ts-check
// Writes and reads durations with their units.

/**
 * The milliseconds of each unit. There is no `m`: whoever means months would lose records.
 * @type {Record<string, number>}
 */
const UNITS = { d: 86400000, h: 3600000, min: 60000, s: 1000, ms: 1 };
const PART = /(\d+(?:\.\d+)?) *(d|h|min|ms|s) */g;

/**
 * Writes a duration without rounding it, such as `3 d 22 h 30 min`.
 * @param {number} milliseconds
 */
export function exactDuration(milliseconds) {
  const parts = [];
  let rest = milliseconds;
  for (const [unit, size] of Object.entries(UNITS)) {
    if (rest >= size) parts.push(`${Math.floor(rest / size)} ${unit}`);
    rest %= size;
  }
  return parts.join(' ') || '0 s';
}

/**
 * Returns the milliseconds of a text such as `7d`, `1.5 h` or `3 d 22 h`; `null` for any other.
 * @param {string} text
 */
export function parseDuration(text) {
  const parts = [...text.matchAll(PART)];
  if (parts.length === 0 || text.replace(PART, '').trim()) return null;
  const milliseconds = Math.round(parts.reduce((sum, [, amount, unit]) => sum + Number(amount) * UNITS[unit], 0));
  return Number.isSafeInteger(milliseconds) ? milliseconds : null;
}
