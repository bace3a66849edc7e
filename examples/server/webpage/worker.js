// The browser runs this service worker when it receives a push message, even if the
// page is closed. The message contains a summary in JSON.

// calls tells an open page that the banner of a call is shown.
const calls = new BroadcastChannel('calls');

/**
 * A Summary is a push message, with its time of arrival in milliseconds.
 * @typedef {{type?: string, title: string, to?: string, timestamp?: number, time: number}} Summary
 */

/**
 * hasOvertaken reports whether a shown message with a call's ID is the end of
 * that very call. Callers can use an ID again, and a call is on its way for at
 * most a minute.
 * @param {Summary | null} shown
 * @param {Summary} call
 * @returns {boolean}
 */
function hasOvertaken(shown, call) {
  if (shown?.type !== 'call-end') return false;
  // If the user sends the end to her own account, it does not name the caller.
  return [call.title, call.to].includes(shown.title) && call.time - shown.time < 60_000;
}

/**
 * keepForPage stores a message until the page is opened. It never fails, because
 * the message must be shown even if the browser's storage is full.
 * @param {Summary} m
 * @returns {Promise<void>}
 */
async function keepForPage(m) {
  try {
    const cache = await caches.open('messages');
    await cache.put(`/message/${Date.now()}-${Math.random()}`, new Response(JSON.stringify(m)));
  } catch (e) {
    console.warn('The message was not stored.', e);
  }
}

self.addEventListener('push', event => {
  let m = { title: 'Messages', body: 'New Message!', time: Date.now() };
  try { m = { ...m, ...event.data.json() }; } catch { /* the message has no content */ }
  const rings = m.type === 'call';
  // Each chat and each call has one notification. The end of a call replaces that of the call.
  const tag = m.call ?? (rings ? `call:${m.from}` : m.occupant ?? m.from);
  // The lock lets the end of a call wait until the call is shown.
  event.waitUntil(navigator.locks.request(`banner:${tag}`, async () => {
    await keepForPage(m); // first, because a click on the banner opens the page
    // Firefox's own banners have three places for requireInteraction. Closing a
    // banner frees its place, but replacing it does not (nsXULAlerts.cpp).
    if (rings || m.call) {
      for (const old of await self.registration.getNotifications({ tag })) {
        // Firefox decrypts messages in parallel (PushService.sys.mjs). If the
        // end has overtaken its call, show the end again.
        if (rings && hasOvertaken(old.data, m)) m = old.data;
        old.close();
      }
    }
    await self.registration.showNotification(m.title, {
      body: m.body, data: m, tag, renotify: !!tag, requireInteraction: m.type === 'call',
      timestamp: m.timestamp,
    });
    if (rings) calls.postMessage(m.call);
  }));
});

// The browser has renewed its subscription. Only a page that is logged in can register it.
self.addEventListener('pushsubscriptionchange', event => {
  event.waitUntil(self.registration.showNotification('Messages', { body: 'Open this page to be notified again.' }));
});

self.addEventListener('notificationclick', event => {
  event.notification.close();
  event.waitUntil((async () => {
    const [page] = await self.clients.matchAll({ type: 'window', includeUncontrolled: true });
    return page ? page.focus() : self.clients.openWindow('./');
  })());
});
