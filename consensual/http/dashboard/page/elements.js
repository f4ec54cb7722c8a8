// DOM helpers. Text is never interpreted as HTML.

import { setText } from './words.js';

export function add(name, parent, className = '') {
  const element = document.createElement(name);
  element.className = className;
  parent.append(element);
  return element;
}

// Shows a message of a node. What it has in backticks is shown as code.
export function setMessage(element, text) {
  if (element.dataset.message === text) return; // keeps what the user has selected
  element.dataset.message = text;
  element.replaceChildren();
  text.split(/`([^`]+)`/).forEach((piece, index) => appendWithFlags(index % 2 ? add('code', element) : element, piece));
}

// Gives each flag an element, because a browser may otherwise break the line after a hyphen.
export function appendWithFlags(element, text) {
  text.split(/(--[a-z][\w-]*)/).forEach((piece, index) => {
    if (piece) (index % 2 ? add('span', element, 'flag') : element).append(piece);
  });
}

// Changes only the cells that differ, so that the user's selection stays.
export function fillTable(table, { title, columns, rows }) {
  setText(table.createCaption(), title);
  fillRows(table.createTHead(), [columns], 'th');
  fillRows(table.tBodies[0] ?? table.createTBody(), rows, 'td');
}

function fillRows(section, rows, cellName) {
  while (section.rows.length > rows.length) section.deleteRow(-1);
  rows.forEach((texts, number) => {
    const row = section.rows[number] ?? section.insertRow();
    while (row.cells.length > texts.length) row.deleteCell(-1);
    texts.forEach((text, index) => setText(row.cells[index] ?? add(cellName, row), text));
  });
}
