package api

import (
	"cmp"
	"encoding/json"
	"flag"
	"maps"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file tests the settings of a Policy as text.

func TestSet(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]Policy{
		"MinInterval=30s":             {MinInterval: 30 * time.Second},
		"min_interval=1m30s":          {MinInterval: 90 * time.Second},
		"MIN-INTERVAL = 5 Min\r":      {MinInterval: 5 * time.Minute},
		"min.interval=500ms":          {MinInterval: 500 * time.Millisecond},
		"MaxResume=3d":                {MaxResume: 3 * day},
		"MaxResume=1.5d":              {MaxResume: 36 * time.Hour},
		"MaxResume=1 day 2 hours":     {MaxResume: 26 * time.Hour},
		"MaxResume=2w":                {MaxResume: 14 * day},
		"MaxResume=off":               {MaxResume: -1},
		"MaxResume=-1s":               {MaxResume: -time.Second},
		"Delay=0":                     {Delay: -1},
		"Delay=0s":                    {Delay: -1},
		"Delay=default":               {},
		"Delay=":                      {},
		"Grace=off":                   {},
		"Grace=-1s":                   {},
		"MaxRegistrations=OFF":        {MaxRegistrations: -1},
		"MaxErrors=010":               {MaxErrors: 10},
		"IncludeBody=yes":             {IncludeBody: true},
		"IncludeBody=On":              {IncludeBody: true},
		"IncludeBody=no":              {},
		"StandIn=Post = off":          {StandIn: "Post = off"},
		"StandIn=Neu\r":               {StandIn: "Neu"},
		"StandIn=default":             {},
		"StandIn=off":                 {NoStandIn: true},
		"StandIn=None":                {NoStandIn: true},
		"StandIn=true":                {},
		"Contact=xmpp:a@b.example":    {Contact: "xmpp:a@b.example"},
		"Contact=none":                {},
		"Contact=Off":                 {},
		"Contact= mailto:a@b.example": {Contact: "mailto:a@b.example"},
		"AllowedServices= all ":       {},
		"Services=none":               {},
		"Services=":                   {},
		"Services=A.example:20s:loud, b.example:Loud,c.example:off": {Services: &ServiceTable{
			"a.example": {Interval: 20 * time.Second, Loud: true}, "b.example": {Loud: true},
			"c.example": {},
		}},
		"Services=a.example:-1s":               {Services: &ServiceTable{"a.example": {}}},
		"services.my-push.example.interval=1m": {Services: &ServiceTable{"my-push.example": {Interval: time.Minute}}},
	} {
		var p Policy
		require.NoError(t, p.Set(text), text)
		assert.EqualExportedValues(t, want, p, text)
	}
}

func TestSetErrors(t *testing.T) {
	for text, want := range map[string]string{
		"Grace":                          "NAME=VALUE",
		"min_intervall=1s":               `unknown setting "min_intervall"; the nearest is MinInterval`,
		"body=yes":                       "the nearest is IncludeBody",
		"expire_ms=5":                    "the nearest is Expire",
		"expire_importnt=5":              "the nearest is ExpireImportant",
		"max_errors_unprovn=5":           "the nearest is MaxErrorsUnproven",
		"notify_on=all":                  "of ejabberd, use SkipPlain",
		"RESUME_TIMEOUT=72h":             "of ejabberd, use MaxResume",
		"wake-on-timeout=true":           "of ejabberd, use WakeBefore",
		"resolved=yes":                   "unknown setting",
		"Expire=43200":                   `Policy.Expire must be a duration with a unit, such as 30s, 5m, 12h or 3d, not "43200"`,
		"Expire=1h30":                    "with a unit",
		"Expire=1,5h":                    "with a unit",
		"Expire=1 month":                 "with a unit",
		"Expire=999999d":                 "with a unit",
		"Grace=yes":                      "with a unit",
		"Expire=off":                     "Policy.Expire cannot be off",
		"MaxErrors=0":                    "Policy.MaxErrors cannot be off",
		"MaxErrors=1.5":                  "whole number",
		"TellRead=perhaps":               "yes or no",
		"Services=a.example":             "to allow only some push services, set AllowedServices",
		"Services.a.example=20s":         "write Services.a.example.Interval=20s",
		"Services=*.example.net:20s":     "not a JID",
		"Grace=none":                     "with a unit",
		"Services=a.example:20":          "with a unit",
		"Services=:20s":                  "not a JID",
		"Services..Loud=yes":             "not a JID",
		"Services.Loud=yes":              "write Services.a.example.Interval=20s",
		"Services=a b@c:20s":             "not a JID",
		"Services.a.example.intervl=20s": "does not end with Interval or Loud",
	} {
		before := Policy{
			Grace: time.Minute, Expire: time.Hour, Services: &ServiceTable{"z.example": {}},
		}
		p := before
		assert.ErrorContains(t, p.Set(text), want, text)
		assert.True(t, p == before && len(*p.Services) == 1, text)
	}
}

// TestSetFromEverywhere gives the same settings in the forms that decoders,
// configuration libraries, flags and the environment have.
func TestSetFromEverywhere(t *testing.T) {
	want := Policy{
		MinInterval: 30 * time.Second, Delay: -1, Remember: 2000000, IncludeBody: true,
		Services: &ServiceTable{"push.example.net": {Interval: 20 * time.Second, Loud: true}},
	}
	const text = `{"min_interval": "30s", "delay": false, "Remember": 2000000, "include-body": true,
		"grace": null, "services": {"push.example.net": {"interval": "20s", "loud": "yes"}}}`
	var floats, numbers map[string]any
	require.NoError(t, json.Unmarshal([]byte(text), &floats))
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	require.NoError(t, d.Decode(&numbers))
	type m = map[string]any
	for name, settings := range map[string]m{
		"floats": floats, "json.Number": numbers,
		"keys of any type": {
			"mininterval": 30 * time.Second, "delay": "off", "remember": uint64(2000000),
			"includebody": 1,
			"services":    map[any]any{"push.example.net": map[string]string{"interval": "20s", "loud": "on"}},
		},
		"nested at each dot": {
			"min": m{"interval": "30s"}, "delay": 0, "remember": new(2000000),
			"include":  m{"body": true},
			"services": m{"push": m{"example": m{"net": m{"interval": "20s", "loud": true}}}},
		},
		"the short form of a service": {
			"MinInterval": "30s", "Delay": "no", "Remember": "2000000", "IncludeBody": "true",
			"services": m{"push.example.net": "20s:loud"},
		},
		"a list, and a trait": {
			"MinInterval": "30s", "Delay": "no", "Remember": "2000000", "IncludeBody": "true",
			"services": []any{"push.example.net:20s"}, "Services.push.example.net.Loud": true,
		},
	} {
		var p Policy
		require.NoError(t, p.SetMap(settings), name)
		assert.Equal(t, want, p, name)
	}

	var p Policy
	require.NoError(t, p.SetEnv("PUSH_POLICY_", []string{
		"PUSH_DATABASE=push.db", "A=", "PUSH_POLICY_MIN_INTERVAL=30s", "PUSH_POLICY_DELAY=off",
		"PUSH_POLICY_REMEMBER=2000000", "Push_Policy_Include_Body=1", "PUSH_POLICY_GRACE=",
		"PUSH_POLICY_SERVICES=push.example.net:20s:loud", "PUSH_POLICY_",
	}))
	assert.Equal(t, want, p)

	p = Policy{}
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	fs.Func("push", "", p.Set)
	require.NoError(t, fs.Parse(strings.Fields("-push min-interval=30s -push delay=off -push "+
		"remember=2000000 -push include-body=yes -push services=push.example.net:20s:loud")))
	assert.Equal(t, want, p)
}

func TestSetMapErrors(t *testing.T) {
	var p Policy
	err := p.SetMap(map[string]any{
		"Expire": 43200.0, "Grace": "1m", "grace": "2m", "tel_read": true,
	})
	assert.EqualError(t, err,
		`push: Policy.Expire must be a duration with a unit, such as 30s, 5m, 12h or 3d, not "43200"
push: "Grace" and "grace" are the same setting
push: unknown setting "tel_read"; the nearest is TellRead`)
	cycle := map[string]any{}
	cycle["a"], cycle["b"] = cycle, cycle
	assert.ErrorContains(t, p.SetMap(cycle), "nested too deeply")
	assert.ErrorContains(t, p.SetMap(map[string]any{"services": []any{cycle}}), "only text")
	type m = map[string]any
	assert.ErrorContains(t, p.SetMap(m{"services": m{"a.example": m{"pause": "20s"}}}), "or Loud")
	assert.ErrorContains(t, p.SetMap(m{"services": m{"a.example": 20}}), "with a unit")
	assert.ErrorContains(t, p.SetMap(m{"Expire": "1h", "expire": "off"}), "cannot be off")
	assert.NoError(t, p.SetMap(nil))
	assert.Zero(t, p)
}

// TestSetServicesOfTable checks that a list replaces the table, and that a
// trait can be added to a table that is still a nil map.
func TestSetServicesOfTable(t *testing.T) {
	p := Policy{Services: new(ServiceTable)}
	require.NoError(t, p.Set("Services.a.example.Loud=yes"))
	assert.Equal(t, &ServiceTable{"a.example": {Loud: true}}, p.Services)
	require.NoError(t, p.Set("Services=b.example:loud"))
	assert.Equal(t, &ServiceTable{"b.example": {Loud: true}}, p.Services)
	require.NoError(t, p.Set("Services=none"))
	assert.Nil(t, p.Services)
}

// TestSettingsRetryMax checks that the default of RetryMax is not listed as a
// time. An operator who copied that time would keep the waits from growing.
func TestSettingsRetryMax(t *testing.T) {
	var p Policy
	assert.Equal(t, "default", maps.Collect(p.Settings())["RetryMax"])
	p.RetryMax = 5 * time.Minute
	assert.Equal(t, "5m", maps.Collect(p.Settings())["RetryMax"])
}

// TestSetCopyOfEnginePolicy changes the result of Engine.Policy, in which zero
// means off, and which shares its table with the Engine.
func TestSetCopyOfEnginePolicy(t *testing.T) {
	e, _ := startLogged(t, Config{
		Policy: Policy{Delay: -1, MinInterval: -1, Services: &ServiceTable{"a.example": {}}},
	})
	p := e.Policy()
	require.NoError(t,
		p.SetMap(map[string]any{
			"MinInterval": "default", "Expire": "1h", "Services.a.example.Loud": true,
		}))
	got := maps.Collect(p.Settings())
	assert.Subset(t, got, map[string]string{
		"Delay": "off", "MinInterval": "1s", "ExpireImportant": "1h",
		"Services": "a.example:off:loud",
	})
	assert.False(t, (*e.Policy().Services)["a.example"].Loud)
}

// TestEverySetting checks that each field of Policy and ServiceTraits can be
// listed and set again, also a field that is added later.
func TestEverySetting(t *testing.T) {
	var want Policy
	var traits ServiceTraits
	for _, v := range []any{&want, &traits} {
		for field, f := range reflect.ValueOf(v).Elem().Fields() {
			switch {
			case !field.IsExported():
			case f.Kind() == reflect.Bool:
				f.SetBool(field.Name != "NoStandIn")
			case f.Kind() == reflect.String:
				f.SetString("https://a.example") // fits each of these settings
			case f.Kind() == reflect.Int:
				f.SetInt(7)
			case f.Kind() == reflect.Int64:
				f.SetInt(int64(time.Duration(field.Index[0]+1) * 10 * time.Minute))
			default:
				require.Equal(t, "Services", field.Name,
					"Policy.Set does not know the field's type")
			}
		}
	}
	want.Services = &ServiceTable{"a.example": traits, "b.example": {}}
	var got Policy
	for name, value := range want.Settings() {
		require.NoError(t, got.Set(name+"="+value))
	}
	assert.Equal(t, want, got)
}

// TestEveryDefault checks that no setting takes the word "default" as its
// value, also one that is added later.
func TestEveryDefault(t *testing.T) {
	for name := range (Policy{}).Settings() {
		var p Policy
		require.NoError(t, p.Set(name+"=default"))
		assert.Zero(t, p, `let Policy.set in policy_parse.go handle "default" for %s`, name)
	}
}

// TestSettingsPage compares the settings in docs/operators.md with the code.
func TestSettingsPage(t *testing.T) {
	page, err := os.ReadFile("../../../docs/operators.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Settings\n")
	section, _, _ = strings.Cut(section, "\n## ")
	entry := regexp.MustCompile("(?m)^\\| `(\\w+)` \\| (?:`([^`]+)`|none)([^|]*)")
	listed := make(map[string]string)
	for _, m := range entry.FindAllStringSubmatch(section, -1) {
		name, value, rest := m[1], m[2], m[3]
		listed[name] = value
		canBeOff := new(Policy).Set(name+"=-1s") == nil || new(Policy).Set(name+"=-1") == nil
		takesAnyText := new(Policy).Set(name+"=any@text") == nil
		if !takesAnyText && value != "off" {
			assert.Equal(t, canBeOff, strings.Contains(rest, "`off`"),
				"whether `off` follows the default of %s", name)
		}
	}
	want := maps.Collect(Policy{}.Settings())
	want["RetryMax"] = "5m" // Settings says "default", because that limit can grow
	assert.Equal(t, want, listed, "docs/operators.md must list each setting with its default")
}

// FuzzSet checks that an error changes nothing, and that the settings that a
// Policy lists give the same Policy again.
func FuzzSet(f *testing.F) {
	for _, s := range []string{
		"grace=1.5d 3 min", "Delay=off", "max_errors=3", "Services=a.example:20s:loud,b:1s",
		"services.a.b.loud=yes", "StandIn=x", "Expire=9223372036854775807ns", "retry-max=-1w",
		`{"services": {"a": {"interval": "1s"}}, "remember": 1e3}`, "services.a/b:c,d.loud=1",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var p, again Policy
		var m map[string]any
		err := json.Unmarshal([]byte(text), &m)
		if err == nil {
			err = p.SetMap(m)
		} else {
			err = p.Set(text)
		}
		if err != nil {
			require.Zero(t, p)
			return
		}
		for service := range *cmp.Or(p.Services, new(ServiceTable)) {
			if strings.ContainsAny(service, ":,") {
				return // a list cannot contain it
			}
		}
		for name, value := range p.Settings() {
			require.NoError(t, again.Set(name+"="+value))
		}
		require.Equal(t, maps.Collect(p.Settings()), maps.Collect(again.Settings()))
	})
}
