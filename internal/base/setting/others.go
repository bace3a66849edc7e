package setting

// This file knows the names that other servers have for our settings.

// prosodySettings maps the settings of Prosody's mod_cloud_notify and
// mod_smacks to ours.
var prosodySettings = map[string]string{
	"push_notification_with_body":      "IncludeBody",
	"push_notification_with_sender":    "IncludeSender",
	"push_notification_important_body": "StandIn",
	"push_max_errors":                  "MaxErrors",
	"push_max_devices":                 "MaxRegistrations",
	"push_max_hibernation_timeout":     "MaxResume",
	"smacks_max_ack_delay":             "pushhost.Host.AckTimeout in the server's code",
	"smacks_hibernation_time":          "the server's own timeout for a resumption",
}

// ejabberdSettings maps the settings of ejabberd's mod_push and
// mod_push_keepalive to ours (mod_options in their source). include_sender and
// include_body have our names.
var ejabberdSettings = map[string]string{
	"notify_on":       `SkipPlain for "messages", or WakeForAll for "all"`,
	"resume_timeout":  "MaxResume",
	"wake_on_timeout": "WakeBefore",
	"wake_on_start":   "the event push.Ping in the server's code",
	"db_type":         "push.Config.Store in the server's code",
	"use_cache":       "sqlstore.Options.CacheSize in the server's code",
	"cache_size":      "sqlstore.Options.CacheSize in the server's code",
	"cache_missed":    "sqlstore.Options.CacheSize in the server's code",
	"cache_life_time": "sqlstore.Options.CacheFor in the server's code",
}

// FromOtherServer returns the server that has a setting with this name, and
// what to use instead. The results are empty if the name is not known.
func FromOtherServer(name string) (server, instead string) {
	for theirs, ours := range prosodySettings {
		// SetEnv can have removed "push_" as its prefix.
		if Same(name, theirs) || Same("push_"+name, theirs) {
			return "Prosody", ours
		}
	}
	for theirs, ours := range ejabberdSettings {
		if Same(name, theirs) {
			return "ejabberd", ours
		}
	}
	return "", ""
}
