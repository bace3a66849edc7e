package probe

// CarriesText reports whether the Body of a *push.Notification is known to
// belong to a stanza in its Carried. Package push sets this variable.
var CarriesText func(notification any) bool
