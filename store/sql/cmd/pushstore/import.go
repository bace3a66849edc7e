package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// This file implements the command import. The module's README describes the
// format of its file.
//
// The command reads the file twice, so that it need not keep the registrations
// in memory. The first reading checks all lines and makes a plan. The second
// one stores the lines that the plan has chosen.

var (
	//go:embed exporters/prosody.lua
	prosodyExporter string
	//go:embed exporters/ejabberd.escript
	ejabberdExporter string
)

const (
	maxImportBytes = 1 << 30
	maxLineErrors  = 20 // reading stops after this many errors
)

// importFile prints what the registrations of a file change in s. If write is
// set, it then makes these changes.
func (c *cli) importFile(ctx context.Context, s *sqlstore.Store, name string, write bool) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	file, err := rereadable(f)
	if err != nil {
		return err
	}
	p, err := makePlan(c.read(ctx, "checking the file", file))
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("nothing was changed, because %s has errors:\n%w", name, err)
	}
	total := len(p)
	c.progress.begin("comparing with the database", 0)
	replaced, err := p.skipStored(ctx, s)
	if err != nil {
		return err
	}
	c.printf("%s has %d registrations: %d to add, %d to replace older ones, %d already stored.\n",
		name, total, len(p)-replaced, replaced, total-len(p))
	if len(p) == 0 {
		c.printf("Nothing was changed.\n")
		return nil
	}
	if !write {
		c.printf("Nothing was changed. To import, add -write.\n")
		return nil
	}
	if err := s.ImportFrom(ctx, p.choose(c.read(ctx, "importing", file))); err != nil {
		return err
	}
	c.printf("%d registrations written to the database\n%s\n", len(p), announced)
	return nil
}

// rereadable returns the content of f. If f is a pipe, which can be read only
// once, rereadable copies it into memory.
func rereadable(f *os.File) (*io.SectionReader, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	content := io.NewSectionReader(f, 0, info.Size())
	if !info.Mode().IsRegular() {
		data, err := io.ReadAll(io.LimitReader(f, maxImportBytes+1))
		if err != nil {
			return nil, err
		}
		content = io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data)))
	}
	if content.Size() > maxImportBytes {
		return nil, fmt.Errorf("%s is larger than 1 GB; split it", f.Name())
	}
	return content, nil
}

// read returns the entries of a file. Each iteration starts at the beginning,
// and shows its progress under the name step.
func (c *cli) read(ctx context.Context, step string, file *io.SectionReader) entrySeq {
	return func(yield func(entry, error) bool) {
		c.progress.begin(step, file.Size())
		content := io.NewSectionReader(file, 0, file.Size())
		entries(&watchedReader{ctx: ctx, r: content, progress: c.progress})(yield)
	}
}

// A watchedReader reports its progress, and fails when its context is done.
type watchedReader struct {
	ctx      context.Context
	r        io.Reader
	progress *progress
}

func (w *watchedReader) Read(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := w.r.Read(p)
	w.progress.add(n)
	return n, err
}

type entrySeq = iter.Seq2[entry, error]

// A plan contains the registrations to store, by the digests of their keys.
type plan map[digest]version

// A version is one of the lines that a file has for a registration.
type version struct {
	line    int
	enabled int64 // Unix time in microseconds
	values  digest
}

// A digest is the first half of a SHA-256 hash.
type digest [16]byte

func digestOf(data []byte) digest {
	sum := sha256.Sum256(data)
	return digest(sum[:16])
}

func keyOf(r push.Registration) digest {
	return digestOf(fmt.Appendf(nil, "%q%q%q", r.Account, r.Service, r.Node))
}

func versionOf(e entry) version {
	values := fmt.Appendf(nil, "%q", e.Client)
	for _, f := range e.Options {
		values = fmt.Appendf(values, "%q%q%q", f.Var, f.Type, f.Values)
	}
	if e.Wishes != nil {
		values, _ = e.Wishes.AppendBinary(values) // its error is always nil
	}
	return version{line: e.line, enabled: e.Enabled.UnixMicro(), values: digestOf(values)}
}

// makePlan chooses the latest version of each registration in a file.
func makePlan(file entrySeq) (plan, error) {
	p := make(plan)
	var errs []error
	for e, err := range file {
		if err == nil {
			err = p.add(e)
		}
		if err != nil {
			errs = append(errs, err)
		}
		if len(errs) == maxLineErrors {
			errs = append(errs, errors.New("further lines were not read"))
			break
		}
	}
	return p, errors.Join(errs...)
}

func (p plan) add(e entry) error {
	key := keyOf(e.Registration)
	v := versionOf(e)
	old, ok := p[key]
	switch {
	case !ok || v.enabled > old.enabled:
		p[key] = v
	case v.enabled == old.enabled && v.values != old.values:
		return fmt.Errorf("line %d: line %d has the same registration with other values",
			e.line, old.line)
	}
	return nil
}

// skipStored removes the registrations that s already has with the same or a
// later time. It returns how many of the others replace a stored one.
func (p plan) skipStored(ctx context.Context, s *sqlstore.Store) (replaced int, err error) {
	for stored, err := range s.All(ctx, sqlstore.Filter{}) {
		if err != nil {
			return 0, err
		}
		key := keyOf(stored)
		if v, ok := p[key]; ok && v.enabled > stored.Enabled.UnixMicro() {
			replaced++
		} else {
			delete(p, key)
		}
	}
	return replaced, nil
}

// choose returns the registrations of a file that are in the plan. Those
// without a time get the current time.
func (p plan) choose(file entrySeq) iter.Seq2[push.Registration, error] {
	now := time.Now().Truncate(time.Millisecond)
	return func(yield func(push.Registration, error) bool) {
		missing := len(p)
		for e, err := range file {
			if err != nil {
				yield(push.Registration{}, err)
				return
			}
			if p[keyOf(e.Registration)] != versionOf(e) {
				continue
			}
			missing--
			if e.Enabled.IsZero() {
				e.Enabled = now
			}
			if !yield(e.Registration, nil) {
				return
			}
		}
		if missing > 0 {
			yield(push.Registration{}, errors.New("the file was changed during the import"))
		}
	}
}
