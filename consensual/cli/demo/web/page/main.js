// Connects the components of the page to the server: passes on its events, and sends it the orders of the user.

import { Controls } from './controls.js';
import { Ring } from './ring.js';
import { Rows } from './rows.js';

const TIMEOUT = 5000; // milliseconds to wait for the response to an order
const NO_RESPONSE = 'the demo is not responding: check that it is running, and close its other windows';

const connection = document.getElementById('connection');
let stream = null;

// Sends an order, and returns whether it was accepted.
async function order(wanted) {
  // Show a rejected order in the list of events. The server sends an event for each accepted one.
  try {
    const response = await fetch('orders', {
      method: 'POST',
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify(wanted),
      signal: AbortSignal.timeout(TIMEOUT),
    });
    const { error } = await response.json();
    if (error !== null) controls.tell(null, error, true);
    return error === null;
  } catch {
    controls.tell(null, NO_RESPONSE, true);
    return false;
  }
}

const controls = new Controls(order);
const rows = new Rows(document.getElementById('rows'), document.getElementById('ruler'), order);
const ring = new Ring(
  document.getElementById('ring'),
  (node) => `${node.name}: click to ${node.is_cut_off ? 'heal' : 'cut off'}`,
  (node) => order({ do: node.is_cut_off ? 'heal' : 'cut', node: node.name }),
);

// Only a visible page has a stream. A browser opens at most six connections to a server, so the
// streams of six tabs would leave none for the orders.
function connectIfVisible() {
  stream?.close();
  if (document.hidden) return;
  stream = new EventSource('stream');
  stream.onopen = () => {
    connection.textContent = '';
    controls.forget();
  };
  stream.onerror = () => {
    connection.textContent = 'No connection: is the demo still running?';
  };
  stream.onmessage = (message) => draw(JSON.parse(message.data));
}

function draw({ picture, events = [], travels = [] }) {
  if (picture !== undefined) {
    controls.draw(picture);
    rows.draw(picture);
    ring.draw(picture);
  }
  for (const event of events) controls.tell(event.seconds, event.text, event.is_bad);
  ring.send(travels);
}

document.addEventListener('visibilitychange', connectIfVisible);
connectIfVisible();
