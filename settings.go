package push

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/setting"
)

// This file sets and lists the fields of a Policy by name.

// Set changes one setting, which is written NAME=VALUE. It suits package flag:
//
//	flag.Func("push", "a push setting, such as grace=30s", policy.Set)
//
// NAME is the name of a field. Its case does not matter, nor do underscores,
// hyphens and dots. VALUE depends on the type of the field:
//
//   - A duration has units, as in 500ms, 30s, 5 min, 1h30m, 3d or 2 weeks.
//   - A bool is yes, no, on, off, true, false, 1 or 0.
//   - A duration or number can be off, if the setting can be turned off. Unlike
//     in the field, zero means off too.
//   - An empty value restores the default. So does the word default, unless the
//     field is a string.
//   - Services is a list such as "a.example:20s:loud, b.example:5s", which
//     replaces the table. A name such as Services.a.example.Interval changes
//     one trait of one service, whose JID can then contain colons and commas.
//     A service's entry replaces all its built-in traits.
//
// If Set returns an error, p is unchanged. Set does not compare settings with
// each other; [Policy.Validate] and [New] do.
func (p *Policy) Set(nameAndValue string) error {
	name, value, ok := strings.Cut(nameAndValue, "=")
	if !ok {
		return errors.New("push: write a setting as NAME=VALUE, such as MinInterval=30s")
	}
	return p.SetMap(map[string]any{name: value})
}

// SetMap changes the settings that a configuration library has read, for
// example from JSON, YAML or TOML. Names and values are those of [Policy.Set].
// A value can also be a number, a bool, a time.Duration or nil, and Services
// can be a slice of strings. The keys of nested maps are joined with dots:
//
//	min_interval: 30s
//	services:
//	  push.example.net: {interval: 20s, loud: yes}
//
// The error lists all wrong settings. If there is one, p is unchanged.
func (p *Policy) SetMap(settings map[string]any) error {
	pairs, err := setting.Flatten(settings)
	if err != nil {
		return fmt.Errorf("push: %w", err)
	}
	q := p.asConfigured()
	if q.Services != nil {
		q.Services = new(maps.Clone(*q.Services)) // an Engine may use the table
	}
	var errs []error
	given := make(map[string]string)
	for _, s := range pairs {
		name, err := q.set(s.Name, s.Value)
		if other, ok := given[name]; ok && err == nil {
			err = fmt.Errorf("%.64q and %.64q are the same setting", other, s.Name)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("push: %w", err))
			continue
		}
		given[name] = s.Name
	}
	if errs == nil {
		*p = q
	}
	return errors.Join(errs...)
}

// SetEnv changes the settings for which environ has a variable that begins with
// prefix. The rest of the variable is read as by [Policy.Set], so no other
// variable may have the prefix. This call reads PUSH_POLICY_MIN_INTERVAL=30s:
//
//	err := policy.SetEnv("PUSH_POLICY_", os.Environ())
//
// The error lists all wrong settings. If there is one, p is unchanged.
func (p *Policy) SetEnv(prefix string, environ []string) error {
	settings := make(map[string]any)
	for _, v := range environ {
		if len(v) > len(prefix) && strings.EqualFold(v[:len(prefix)], prefix) {
			name, value, _ := strings.Cut(v[len(prefix):], "=")
			settings[name] = value
		}
	}
	return p.SetMap(settings)
}

// Settings iterates over the names and values of all settings, in the order of
// the fields and in a form that [Policy.Set] accepts. Defaults are filled in,
// except that of RetryMax, which is not a fixed time.
func (p Policy) Settings() iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		d := p.withDefaults()
		for name, f := range setting.Fields(&d) {
			value := setting.Format(f)
			if t, ok := f.Interface().(*ServiceTable); ok {
				value = formatServices(t)
			} else if name == "RetryMax" && d.defaults.retryMax != 0 {
				value = "default"
			}
			if !yield(name, value) {
				return
			}
		}
	}
}

// set changes one setting, and returns its name in the usual spelling.
func (p *Policy) set(name, value string) (string, error) {
	first, rest, _ := strings.Cut(name, ".")
	if dot := strings.LastIndexByte(rest, '.'); dot >= 0 && setting.Same(first, "Services") {
		return p.setTrait(rest[:dot], rest[dot+1:], value)
	}
	name, f, err := setting.Find(p, name)
	if err != nil {
		return "", err
	}
	if name == "Services" {
		return name, p.setServices(value)
	}
	if name == "AllowedServices" {
		return name, p.setAllowedServices(value)
	}
	off, err := setting.Parse(f, value)
	if off && err == nil {
		err = turnOff(name, f)
	}
	if err != nil {
		return "", fmt.Errorf("%s %w", "Policy."+name, err)
	}
	return name, nil
}

// turnOff gives f, the field of a Policy with this name, the value that turns
// the setting off. It finds that value by trying zero and -1.
func turnOff(name string, f reflect.Value) error {
	for _, off := range []int64{0, -1} {
		var p Policy
		var v numberVisit
		reflect.ValueOf(&p).Elem().FieldByName(name).SetInt(off)
		p.visitNumbers(&v)
		if v.errs == nil && reflect.ValueOf(p.withDefaults()).FieldByName(name).IsZero() {
			if off == 0 || f.Int() == 0 {
				f.SetInt(off)
			}
			return nil
		}
	}
	return errors.New(`cannot be off, zero or negative; for the default, write "default"`)
}

// setAllowedServices sets p.AllowedServices.
func (p *Policy) setAllowedServices(list string) error {
	list = strings.TrimSpace(list)
	switch strings.ToLower(list) {
	case "default", "all", "*", "off":
		list = ""
	}
	p.AllowedServices = list
	return checkAllowedServices(list)
}

// setServices replaces p.Services by a list such as "a.example:20s:loud".
func (p *Policy) setServices(list string) error {
	p.Services = nil
	if setting.IsDefault(list) {
		return nil
	}
	for item := range strings.SplitSeq(list, ",") {
		traits := strings.Split(item, ":")
		if len(traits) == 1 {
			return fmt.Errorf(`Policy.Services must be a list such as "a.example:20s:loud, `+
				`b.example:5s", not %.64q`, list)
		}
		for _, trait := range traits[1:] {
			value := "yes"
			if _, _, err := setting.Find(new(ServiceTraits), trait); err != nil {
				trait, value = "Interval", trait
			}
			if _, err := p.setTrait(traits[0], trait, value); err != nil {
				return err
			}
		}
	}
	return nil
}

// setTrait changes one trait of a service. It returns the name of that setting
// in the usual spelling. It modifies the table p.Services.
func (p *Policy) setTrait(service, trait, value string) (string, error) {
	jid, err := addr.Prepared(strings.TrimSpace(service))
	if err != nil || jid == "" {
		return "", fmt.Errorf("Policy.Services has %.64q, which is not a JID", service)
	}
	if p.Services == nil || *p.Services == nil {
		p.Services = &ServiceTable{}
	}
	t := (*p.Services)[jid]
	trait, f, err := setting.Find(&t, trait)
	if err != nil {
		return "", fmt.Errorf("Policy.Services: %.64q: %w", jid, err)
	}
	if _, err := setting.Parse(f, value); err != nil {
		return "", fmt.Errorf("Policy.Services: %.64q: %s %w", jid, trait, err)
	}
	t.Interval = max(t.Interval, 0)
	(*p.Services)[jid] = t
	return "Services." + jid + "." + trait, nil
}

// formatServices returns t as a list that setServices reads.
func formatServices(t *ServiceTable) string {
	if t == nil {
		return ""
	}
	var list []string
	for _, item := range slices.Sorted(maps.Keys(*t)) {
		for name, f := range setting.Fields(new((*t)[item])) {
			if f.Kind() != reflect.Bool {
				item += ":" + setting.Format(f)
			} else if f.Bool() {
				item += ":" + strings.ToLower(name)
			}
		}
		list = append(list, item)
	}
	return strings.Join(list, ",")
}
