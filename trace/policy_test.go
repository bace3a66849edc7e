package trace_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestPolicyServices writes and reads the part of a policy about push services.
func TestPolicyServices(t *testing.T) {
	p := push.Policy{Grace: time.Minute, Services: &push.ServiceTable{
		"push.example.net": {Interval: 20 * time.Second, Loud: true}, "push.example.org": {},
	}}
	data, err := json.Marshal(trace.Policy(p))
	require.NoError(t, err)
	assert.JSONEq(t, `{"grace_ms":60000,"services":{"push.example.net":{"interval_ms":20000,"loud":true},"push.example.org":{}}}`,
		string(data))
	var again trace.Policy
	require.NoError(t, json.Unmarshal(data, &again))
	assert.Equal(t, trace.Policy(p), again)
	assert.ErrorContains(t,
		json.Unmarshal([]byte(`{"services":{"push.example.net":{"interval_ms":"soon"}}}`), &again),
		"services")
}
