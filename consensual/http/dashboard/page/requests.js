// Requests to the node that serves the dashboard.

const TIMEOUT = 5000; // milliseconds to wait for a response
const NO_RESPONSE = 'This node is not responding. Open the dashboard of another member.';

// Returns `result`, `error` and the HTTP `status`; only an `error` if the node is not responding.
// `headers` are those of the node itself: they are missing if a proxy has responded in its place.
export async function request(path, options = {}) {
  const signal = AbortSignal.timeout(TIMEOUT);
  const response = await fetch(`page/${path}`, { ...options, signal }).catch(() => null);
  if (response === null) return { error: NO_RESPONSE };
  const { status, headers } = response;
  const { result, error } = (await response.json().catch(() => null)) ?? {};
  if (result !== undefined) return { status, headers, result, error };
  // This response is from a proxy, or from the application's own access check.
  if (response.ok || status >= 500) return { error: NO_RESPONSE };
  return { status, error: typeof error === 'string' && error ? error : `unexpected HTTP status ${status}` };
}

// Starts a session. Returns why that has failed, or ''.
export async function logIn(token) {
  const headers = new Headers();
  try {
    headers.set('Authorization', `Bearer ${token}`);
  } catch {
    return 'The token cannot be sent: check it for special characters.';
  }
  const { status, error, headers: answered } = await request('session', { method: 'POST', headers });
  if (!error) return '';
  if (status === undefined) return error;
  // The status is not enough: behind a misconfigured proxy, a correct token also gets 401 or 403.
  // A proxy that checks tokens of its own sends the same header, so only the node's counts.
  if (answered?.get('WWW-Authenticate')?.includes('invalid_token')) return 'Incorrect client token.';
  const advice = status < 500 ? ' If there is a proxy, it must forward the headers Authorization and Host.' : '';
  return `The login was rejected (${error}).${advice}`;
}

// Ends the session. Returns why that has failed, or ''.
export async function logOut() {
  const { status, error } = await request('session', { method: 'DELETE' });
  if (!error) return '';
  const reason = status === undefined ? 'this node is not responding' : error;
  return `The logout failed (${reason}), so you may still be logged in. Try again.`;
}
