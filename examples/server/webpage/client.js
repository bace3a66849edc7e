// A minimal XMPP client (RFC 7395). While the page is open, it shows messages. The user
// can also enable notifications for the time when the page is closed; see
// docs/webpush.md.

const $ = id => document.getElementById(id);
const say = text => { $('status').textContent = text; };

// el creates an element. It sets text and attributes through the DOM, so that they
// cannot become markup.
function el(name, attrs = {}, ...children) {
  const e = document.implementation.createDocument(attrs.xmlns ?? null, name).documentElement;
  for (const [k, v] of Object.entries(attrs)) if (k !== 'xmlns') e.setAttribute(k, v);
  e.append(...children);
  return e;
}

const base64url = buffer => btoa(String.fromCharCode(...new Uint8Array(buffer))).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');

/** @type {(jid: string | null) => string} */
const bare = jid => (jid ?? '').split('/')[0];

const nsCarbons = 'urn:xmpp:carbons:2';

// These are the namespaces of calls (XEP-0353, XEP-0482), and the elements with
// which each side ends the ringing.
const nsJingleMessage = 'urn:xmpp:jingle-message:0';
const nsCalls = [nsJingleMessage, 'urn:xmpp:call-invites:0'];
const endsOfCaller = ['retract', 'finish'];
const endsOfUser = ['proceed', 'accept', 'reject', 'finish', 'left'];

/**
 * actionOfCaller returns what an element means if the caller has sent it. Siskin
 * gives up with <reject/> instead of <retract/> (JingleSession.terminate). With
 * XEP-0482, a <reject/> only says that one of the invited people has declined.
 * @param {Element} e
 * @returns {string}
 */
function actionOfCaller(e) {
  const givesUp = e.namespaceURI === nsJingleMessage && e.localName === 'reject';
  return givesUp ? 'retract' : e.localName;
}

/**
 * A CallEnd is an element that ends the ringing. Its sender is a bare JID.
 * @typedef {{id: string | null, action: string, sender: string, byUser: boolean}} CallEnd
 */

class Client {
  waiting = new Map();
  next = 1;

  /**
   * @param {(from: string, text: string) => void} onMessage
   * @param {(end: CallEnd) => void} onCallEnd
   */
  constructor(onMessage, onCallEnd) {
    this.onMessage = onMessage;
    this.onCallEnd = onCallEnd;
  }

  // login returns when the session is bound and available. user is a name, or
  // an address at this server's domain.
  async login(user, password) {
    this.domain = (await (await fetch('domain')).text()).trim();
    if (user.toLowerCase().endsWith(`@${this.domain}`)) user = user.slice(0, user.lastIndexOf('@'));
    // The end of an earlier try says nothing about this one.
    if (this.socket) this.socket.onclose = null;
    this.socket?.close();
    this.socket = new WebSocket(`${location.protocol === 'https:' ? 'wss' : 'ws'}://${location.host}/xmpp-websocket`, 'xmpp');
    const elements = [];
    let wake = () => {};
    const fail = new Promise((_, reject) => { this.socket.onclose = () => reject(new Error('The connection has ended.')); });
    fail.catch(() => {
      $('notify').disabled = true;
      say('Not connected. Reload this page to log in.');
    });
    this.socket.onmessage = e => {
      elements.push(new DOMParser().parseFromString(e.data, 'text/xml').documentElement);
      wake();
    };
    const read = async () => {
      while (!elements.length) await Promise.race([fail, new Promise(resolve => { wake = resolve; })]);
      return elements.shift();
    };
    const open = async () => {
      this.send(el('open', { xmlns: 'urn:ietf:params:xml:ns:xmpp-framing', to: this.domain, version: '1.0' }));
      while ((await read()).localName !== 'features');
    };
    await Promise.race([fail, new Promise(resolve => { this.socket.onopen = resolve; })]);
    await open();
    const secret = String.fromCharCode(...new TextEncoder().encode(`\0${user}\0${password}`));
    this.send(el('auth', { xmlns: 'urn:ietf:params:xml:ns:xmpp-sasl', mechanism: 'PLAIN' }, btoa(secret)));
    if ((await read()).localName !== 'success') throw new Error('Name or password is wrong.');
    await open();
    this.socket.onmessage = e => this.take(new DOMParser().parseFromString(e.data, 'text/xml').documentElement);
    // Always use the same resource, because the server recognises the browser by it.
    localStorage.resource ??= 'web-' + crypto.randomUUID().slice(0, 8);
    const bound = await this.iq('set', {}, el('bind', { xmlns: 'urn:ietf:params:xml:ns:xmpp-bind' }, el('resource', { xmlns: 'urn:ietf:params:xml:ns:xmpp-bind' }, localStorage.resource)));
    this.account = bare(bound.querySelector('jid').textContent);
    // Carbon copies (XEP-0280) show that another client has taken a call.
    await this.iq('set', {}, el('enable', { xmlns: nsCarbons }));
    this.send(el('presence', { xmlns: 'jabber:client' }));
  }

  send(element) { this.socket.send(new XMLSerializer().serializeToString(element)); }

  iq(type, attrs, payload) {
    const id = String(this.next++);
    this.send(el('iq', { xmlns: 'jabber:client', type, id, ...attrs }, payload));
    return new Promise((resolve, reject) => this.waiting.set(id, { resolve, reject }));
  }

  take(e) {
    const answer = e.localName === 'iq' && this.waiting.get(e.getAttribute('id'));
    if (answer) {
      this.waiting.delete(e.getAttribute('id'));
      if (e.getAttribute('type') === 'result') answer.resolve(e);
      else answer.reject(new Error(e.getElementsByTagName('text')[0]?.textContent || 'The server refused.'));
    } else if (e.localName === 'iq' && ['get', 'set'].includes(e.getAttribute('type'))) {
      // This also answers a ping. The server would disconnect a silent page.
      this.send(el('iq', { xmlns: 'jabber:client', type: 'error', id: e.getAttribute('id'), to: e.getAttribute('from') ?? this.domain },
        el('error', { xmlns: 'jabber:client', type: 'cancel' }, el('service-unavailable', { xmlns: 'urn:ietf:params:xml:ns:xmpp-stanzas' }))));
    } else if (e.localName === 'message') {
      // The server counts a carbon copy as delivered, so the page must show it.
      const message = this.original(e, 'received') ?? e;
      const body = [...message.children].find(c => c.localName === 'body');
      if (body) this.onMessage(bare(message.getAttribute('from')), body.textContent);
      this.findCallEnds(this.original(e, 'sent') ?? message);
    }
  }

  /**
   * original returns the message inside a carbon copy, or null for any other
   * message. Only the user's account may send such a copy (XEP-0280 §11).
   * @param {Element} message
   * @param {'received' | 'sent'} direction
   * @returns {Element | null}
   */
  original(message, direction) {
    if (message.getAttribute('from') !== this.account) return null;
    const copy = [...message.children].find(
      c => c.namespaceURI === nsCarbons && c.localName === direction);
    return copy?.querySelector('forwarded > message') ?? null;
  }

  /**
   * findCallEnds reports the ends of calls in a message.
   * @param {Element} message
   */
  findCallEnds(message) {
    const sender = bare(message.getAttribute('from'));
    const byUser = sender === this.account;
    const ends = byUser ? endsOfUser : endsOfCaller;
    for (const child of message.children) {
      const action = byUser ? child.localName : actionOfCaller(child);
      if (nsCalls.includes(child.namespaceURI) && ends.includes(action)) {
        this.onCallEnd({ id: child.getAttribute('id'), action, sender, byUser });
      }
    }
  }

  // notify subscribes the browser with the server's key, and registers the subscription
  // with the server. Call it after each login, because the subscription or the key may
  // have changed.
  async notify(worker) {
    const services = await this.iq('get', { to: this.domain }, el('services', { xmlns: 'p1:push:webpush' }));
    const service = services.getElementsByTagNameNS('p1:push:webpush', 'service')[0];
    const vapid = service.getAttribute('vapid');
    const old = await worker.pushManager.getSubscription();
    if (old && base64url(old.options.applicationServerKey) !== vapid) await old.unsubscribe();
    const subscription = await worker.pushManager.subscribe({ userVisibleOnly: true, applicationServerKey: vapid });
    const { endpoint, keys } = subscription.toJSON();
    const p1 = (name, attrs, ...children) => el(name, { xmlns: 'p1:push', ...attrs }, ...children);
    await this.iq('set', {}, p1('push', {},
      p1('body', { send: 'all', groupchat: 'true', from: 'name' }),
      p1('notification', {}, p1('type', {}, 'webpush'), p1('id', {}, [endpoint, keys.p256dh, keys.auth].join('#'))),
      p1('appid', {}, service.getAttribute('appid'))));
  }
}

function show(from, text) {
  const item = document.createElement('li'), name = document.createElement('b');
  name.textContent = from;
  item.append(name, text);
  $('messages').append(item);
  return item;
}

// pushed lists the notifications that the page shows, each with its item in the list.
const pushed = [];

// summarises reports whether a notification has the given text, or its beginning.
const summarises = ({ body }, text) => body === text || body.endsWith('…') && text.startsWith(body.slice(0, -1));

/**
 * callEnds has the latest ends of calls. A slow push service can deliver a call
 * after the page has received its end.
 * @type {CallEnd[]}
 */
const callEnds = [];
const maxCallEnds = 100;

/** @param {CallEnd} end */
function addCallEnd(end) {
  callEnds.push(end);
  if (callEnds.length > maxCallEnds) callEnds.shift();
  closeIfOver(end.id);
}

/**
 * closeIfOver closes the banner of a call that has ended. The service worker
 * cannot do that, because the server need not push an end that the page gets.
 * @param {string | null} id
 */
async function closeIfOver(id) {
  const ends = callEnds.filter(e => e.id === id);
  const worker = await navigator.serviceWorker?.getRegistration();
  if (!id || !ends.length || !worker) return;
  for (const banner of await worker.getNotifications({ tag: id })) {
    if (banner.data?.type !== 'call') continue;
    const end = ends.find(e => e.byUser || e.sender === bare(banner.data.from));
    if (!end) continue;
    banner.close();
    if (end.action === 'retract') show(end.sender, 'Missed call');
  }
}

new BroadcastChannel('calls').onmessage = event => closeIfOver(event.data);

// After the login, the server delivers the messages that it has stored offline. Each
// replaces its notification in the list. A recent one has no <delay/>, so only its sender
// and its text identify it.
const client = new Client((from, text) => {
  const i = pushed.findIndex(m => m.from === from && summarises(m, text));
  if (i >= 0) pushed.splice(i, 1)[0].item.remove();
  show(from, text);
}, addCallEnd);

$('login').onsubmit = async event => {
  event.preventDefault();
  const form = new FormData(event.target);
  try {
    await client.login(form.get('user'), form.get('password'));
    $('login').hidden = true;
    $('notify').disabled = !('serviceWorker' in navigator && 'PushManager' in window);
    say('Logged in.');
    const worker = await navigator.serviceWorker?.getRegistration();
    if (worker && Notification.permission === 'granted') {
      await client.notify(worker);
      say('Logged in. You will be notified of messages while this page is closed.');
    }
  } catch (e) { say(e.message); }
};

$('notify').onclick = async () => {
  try {
    if (await Notification.requestPermission() !== 'granted') {
      throw new Error('The browser does not allow notifications here. Allow them in its settings for this site.');
    }
    await navigator.serviceWorker.register('worker.js');
    await client.notify(await navigator.serviceWorker.ready);
    say('You will be notified. Close this page and have somebody write to you.');
  } catch (e) { say(e.message); }
};

// Browsers can keep a page and its connection after the user has left the page. The
// server would then assume that the user is present.
addEventListener('pagehide', () => client.socket?.close());
addEventListener('pageshow', event => { if (event.persisted) location.reload(); });

// Show the messages that the service worker received while the page was closed.
for (const stored of await (await caches.open('messages')).matchAll()) {
  const m = await stored.json();
  pushed.push({ ...m, item: show(m.title, m.body) });
}
await caches.delete('messages');
