package jackal

import (
	"context"

	"github.com/go-kit/log/level"
	"github.com/jackal-xmpp/stravaganza"
	"github.com/ortuman/jackal/pkg/hook"
)

// componentElement is called when an external component (XEP-0114) sent an
// element.
func (m *Module) componentElement(x *hook.ExecutionContext) error {
	inf, ok := x.Info.(*hook.ExternalComponentInfo)
	if !ok || inf.Host == "" {
		return nil
	}
	m.components.Store(inf.ID, inf.Host)
	switch e := inf.Element.(type) {
	case *stravaganza.IQ:
		if m.handleReply(e, inf.Host) {
			// The IQ is addressed to the domain. jackal would look for an
			// account without a name.
			return hook.ErrStopped
		}
	case *stravaganza.Message:
		m.messageFrom(inf.Host, "", e)
	}
	return nil
}

// componentGone is called when the connection of an external component is
// closed. It unregisters the component's host, because jackal does not do so.
// Otherwise jackal would refuse the component until the server is restarted.
func (m *Module) componentGone(x *hook.ExecutionContext) error {
	inf, ok := x.Info.(*hook.ExternalComponentInfo)
	if !ok {
		return nil
	}
	stored, ok := m.components.LoadAndDelete(inf.ID)
	if !ok {
		return nil
	}
	host := stored.(string)
	if err := m.unregister(x.Context, host); err != nil {
		level.Warn(m.Logger).Log(
			"msg", "component not unregistered", "component_host", host, "err", err)
	}
	return nil
}

// unregister removes a component's host from jackal, if it is registered.
func (m *Module) unregister(ctx context.Context, host string) error {
	if !m.Components.IsComponentHost(host) {
		return nil
	}
	if err := m.Components.UnregisterComponent(ctx, host); err != nil {
		return err
	}
	return m.External.UnregisterComponentHost(ctx, host)
}
