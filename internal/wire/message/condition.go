package message

// ConditionWrongSetup is the condition with which a Publisher of this module
// reports that a vendor refuses the requests of a whole app. The notification
// is dropped, but the error does not count against its device.
const ConditionWrongSetup = "wrong-setup"
