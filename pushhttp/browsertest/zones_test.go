package browsertest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file checks how the pages show and read times.

// moveTo sets the time zone of the tab.
func (s *site) moveTo(zone string) {
	s.t.Helper()
	_, err := chromedp.Call(s.ctx, emulation.SetTimezoneOverride,
		emulation.SetTimezoneOverrideParams{TimezoneID: zone})
	require.NoError(s.t, err)
}

// An operator in Tokyo filters, and sends the address to Kolkata.
func TestFilterKeepsItsPeriodAcrossZones(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, phone))
	s.write(0, 1)
	// The seconds are not zero, because a browser would omit them.
	from := time.Now().Add(-10 * time.Minute).Truncate(time.Minute).Add(time.Second)
	till := from.Add(20 * time.Minute)
	period := func(east time.Duration) []string {
		const layout = "2006-01-02T15:04:05"
		return []string{from.UTC().Add(east).Format(layout), till.UTC().Add(east).Format(layout)}
	}
	tokyo := period(9 * time.Hour)
	// check sends the form unchanged, and compares it before and afterwards.
	check := func(tab *site, want []string, step string) {
		const fields = `["from", "to"].map((name) => document.forms.filter[name].value)`
		assert.Equal(t, want, eval[[]string](tab, fields), step)
		tab.follow("#filter button")
		assert.Equal(t, want, eval[[]string](tab, fields), step)
		assert.Contains(t, tab.text(), "from romeo@example.net", step)
	}

	s.moveTo("Asia/Tokyo")
	s.load("account?jid=" + juliet)
	s.do(click("#filters summary"), withElement("#filter",
		fmt.Sprintf(`e.from.value = %q; e.to.value = %q`, tokyo[0], tokyo[1])))
	s.follow("#filter button")
	address := eval[string](s, `location.href`)
	require.Contains(t, address, "Tokyo")

	// The colleague has another origin, and so a choice of her own.
	colleague := &site{t: t}
	colleague.tab(browser(t))
	colleague.moveTo("Asia/Kolkata")
	colleague.do(goTo(strings.Replace(address, "127.0.0.1", "localhost", 1)), ready("main"))
	check(colleague, period(5*time.Hour+30*time.Minute), "the colleague")

	s.follow(`nav a[href=waiting]`)
	s.follow("#zone")
	s.navigate(`history.back()`)
	if !strings.Contains(s.text(), "Times are in UTC") { // the browser has kept the page
		s.follow("#zone")
	}
	check(s, period(0), "in UTC")
	s.follow("#zone")
	s.update()
	assert.Equal(t, tokyo[0], eval[string](s, `document.forms.filter.from.value`))
}

// A phone has no tooltips.
func TestPhoneShowsSeconds(t *testing.T) {
	s := watch(t)
	s.night()
	s.do(chromedp.EmulateViewport(320, 900, chromedp.EmulateMobile, chromedp.EmulateTouch))
	for name, path := range map[string]string{
		"overview": "", "account": "account?jid=" + juliet, "waiting": "waiting",
		"service": "service?name=" + lost.Service,
	} {
		s.load(path)
		const times = `[...document.querySelectorAll("time")].map((t) => t.textContent)`
		for _, text := range eval[[]string](s, times) {
			assert.Regexp(t, `\d\d:\d\d:\d\d$`, text, name)
		}
		s.fits("seconds-" + name)
	}
}
