// The preferences of Firefox in the tests. The function startFirefox replaces
// the words in capitals.

// Marionette chooses a free port. Its own preferences would turn off push.
user_pref("marionette.port", 0);
user_pref("remote.prefs.recommended", false);

// The push service is the test's. Firefox draws the banners itself.
user_pref("dom.push.serverURL", "PUSH_SERVICE");
user_pref("dom.push.testing.allowInsecureServerURL", true);
user_pref("dom.push.requestTimeout", 120000);
user_pref("network.manage-offline-status", false);
user_pref("permissions.default.desktop-notification", 1);
user_pref("alerts.useSystemBackend", false);

// Everything but loopback goes to the test's proxy, and no name is resolved.
user_pref("network.proxy.type", 1);
user_pref("network.proxy.http", "127.0.0.1");
user_pref("network.proxy.http_port", PROXY_PORT);
user_pref("network.proxy.ssl", "127.0.0.1");
user_pref("network.proxy.ssl_port", PROXY_PORT);
user_pref("network.proxy.allow_bypass", false);
user_pref("network.proxy.failover_direct", false);
user_pref("network.dns.disabled", true);
user_pref("network.trr.mode", 5);

// These features would contact Mozilla or its partners.
user_pref("app.normandy.enabled", false);
user_pref("app.update.disabledForTesting", true);
user_pref("browser.newtab.preload", false);
user_pref("browser.newtabpage.enabled", false);
user_pref("browser.region.network.url", "");
user_pref("browser.safebrowsing.update.enabled", false);
user_pref("browser.topsites.contile.enabled", false);
user_pref("datareporting.healthreport.uploadEnabled", false);
user_pref("datareporting.policy.dataSubmissionEnabled", false);
user_pref("datareporting.usage.uploadEnabled", false);
user_pref("extensions.getAddons.cache.enabled", false);
user_pref("extensions.systemAddon.update.enabled", false);
user_pref("extensions.update.enabled", false);
user_pref("media.gmp-manager.updateEnabled", false);
user_pref("network.captive-portal-service.enabled", false);
user_pref("network.connectivity-service.enabled", false);
user_pref("services.settings.server", "data:,#remote-settings-dummy/v1");

// Firefox starts with one empty tab, and with few processes.
user_pref("browser.aboutwelcome.enabled", false);
user_pref("browser.preonboarding.enabled", false);
user_pref("browser.startup.homepage_override.mstone", "ignore");
user_pref("browser.startup.page", 0);
user_pref("dom.ipc.processPrelaunch.enabled", false);
user_pref("termsofuse.bypassNotification", true);
