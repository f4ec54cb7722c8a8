// DOM helpers, and figures in words. Text is never interpreted as HTML.

import { add, setText } from './words.js';

const MAX_PHONE_COLUMNS = 3; // a narrow screen shows each row of a wider table as a card
const MARKED_STATES = new Set(['failed', 'retrying', 'paused']);

// Matches a quoted value, as Python's `repr` writes it (its end may be cut off), or code in backticks.
const QUOTED_OR_CODE = /(?:\B|\bb)(['"])(?:\\.|(?!\1)[^\\])*\1?|`([^`]+)`/g;

const COPIED_TIME = 2000; // milliseconds for which a button confirms a copy

// Shows a message of a node. What it has in backticks is shown as code, except in a quoted value, which a user may have written.
// node: the URL for its commands for jobs, which name none.
export function setMessage(element, text, node = null) {
  if (element.dataset.message === text) return; // keeps what the user has selected
  element.dataset.message = text;
  element.replaceChildren();
  let position = 0;
  for (const { 0: whole, 2: code, index } of text.matchAll(QUOTED_OR_CODE)) {
    if (code === undefined) continue;
    appendWithFlags(element, text.slice(position, index));
    const lacksNode = node !== null && /^consensual (jobs|call) /.test(code) && !code.includes(' --node ');
    appendWithFlags(add('code', element), lacksNode ? `${code} --node ${quote(node)}` : code);
    position = index + whole.length;
  }
  appendWithFlags(element, text.slice(position));
}

// Gives each flag an element, because a browser may otherwise break the line after a hyphen.
export function appendWithFlags(element, text) {
  text.split(/(--[a-z][\w-]*)/).forEach((piece, index) => {
    if (piece) (index % 2 ? add('span', element, 'flag') : element).append(piece);
  });
}

// Changes only the cells that differ, so that the user's selection stays.
export function drawTable(table, { title, columns, rows }) {
  setText(table.createCaption(), title);
  fillRows(table.createTHead(), [columns], 'th');
  fillRows(table.tBodies[0] ?? table.createTBody(), rows, 'td');
  table.classList.toggle('wide', columns.length > MAX_PHONE_COLUMNS);
  for (const cell of table.querySelectorAll('td')) {
    cell.dataset.column = columns[cell.cellIndex] ?? '';
    const isState = cell.cellIndex > 0 && MARKED_STATES.has(cell.textContent); // the first is a name
    cell.dataset.state = isState ? cell.textContent : '';
  }
}

function fillRows(section, rows, cellName) {
  while (section.rows.length > rows.length) section.deleteRow(-1);
  rows.forEach((texts, number) => {
    const row = section.rows[number] ?? section.insertRow();
    while (row.cells.length > texts.length) row.deleteCell(-1);
    texts.forEach((text, index) => setText(row.cells[index] ?? add(cellName, row), text));
  });
}

// Draws the `Rows` of a queue or a cron, without the columns that are empty.
export function drawRows(table, title, rows) {
  const columns = Object.keys(rows[0] ?? {}).filter((column) => rows.some((row) => row[column]));
  drawTable(table, { title, columns, rows: rows.map((row) => columns.map((column) => row[column])) });
}

// Adds and removes entries so that `children` has exactly these keys. Existing elements are reused,
// which preserves the user's text selection.
export function keepChildren(children, keys, make) {
  const wanted = new Set(keys);
  for (const [key, { element }] of children) {
    if (wanted.has(key)) continue;
    element.remove();
    children.delete(key);
  }
  for (const key of wanted) if (!children.has(key)) children.set(key, make(key));
}

// Puts the children of `parent` in this order. A moved element loses the focus, so that one stays.
export function arrange(parent, elements) {
  const fixed = elements.find((element) => element.contains(document.activeElement));
  let next = null;
  for (const element of [...elements].reverse()) {
    const isInPlace = element.parentElement === parent && element.nextElementSibling === next;
    if (!isInPlace && element !== fixed) parent.insertBefore(element, next);
    next = element;
  }
}

// Returns a line with a command, and a button that copies it.
export function commandLine(text, command) {
  const line = add('p', document.createDocumentFragment(), 'command');
  add('span', line).textContent = text;
  const code = add('code', line);
  appendWithFlags(code, command);
  const button = add('button', line, 'copy');
  button.type = 'button';
  button.textContent = 'Copy';
  button.ariaLabel = `Copy: ${text}`;
  let timer = null;
  button.addEventListener('click', async () => {
    getSelection().selectAllChildren(code);
    const outcome = await copy(command);
    for (const other of document.querySelectorAll('button.copy')) setText(other, 'Copy');
    setText(button, outcome);
    clearTimeout(timer);
    timer = setTimeout(() => setText(button, 'Copy'), COPIED_TIME);
  });
  return line;
}

// Copies a text that is selected, and returns the outcome for the button.
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    return 'Copied';
  } catch {
    return 'Selected'; // browsers allow the clipboard only with HTTPS or on this machine: press Ctrl+C
  }
}

// Quotes an argument for a shell.
export function quote(text) {
  return /^[\w:/.-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

export const number = (value) => (value === null ? '–' : value.toLocaleString('en'));

export function size(bytes) {
  if (bytes === null) return '–';
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

// Returns seconds in the largest unit that fits into them twice, as the command line does.
export function duration(seconds) {
  const [unit, length] = [['d', 86400], ['h', 3600], ['min', 60]].find(([, each]) => seconds >= 2 * each) ?? ['s', 1];
  return `${Math.round(seconds / length)} ${unit}`;
}
