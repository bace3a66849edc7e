package main

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"iter"
	"os"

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

const maxImportBytes = 1 << 30

// importFile prints what the registrations of a file change in s. If write is
// set, it then makes these changes.
func (c *cli) importFile(ctx context.Context, s *sqlstore.Store, name string, write bool) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	file, release, err := c.rereadable(ctx, f)
	if err != nil {
		return err
	}
	defer release()
	if file.Size() > maxImportBytes {
		return fmt.Errorf("%s is larger than 1 GB; split it", name)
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
	n, err := p.compare(ctx, s)
	if err != nil {
		return fmt.Errorf("nothing was changed:\n%w", err)
	}
	c.printf("%s has %d registrations: %d to add, %d to replace, %d already stored",
		name, total, len(p)-n[replaces], n[replaces], n[isStored])
	if n[isOutdated] > 0 {
		c.printf(", %d older than the stored ones", n[isOutdated])
	}
	c.printf(".\n")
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

// rereadable returns the content of f, and a function that releases it. If f is
// a pipe, which can be read only once, rereadable copies it to a temporary
// file.
func (c *cli) rereadable(ctx context.Context, f *os.File) (*io.SectionReader, func(), error) {
	info, err := f.Stat()
	if err != nil {
		return nil, nil, err
	}
	if info.Mode().IsRegular() {
		return io.NewSectionReader(f, 0, info.Size()), func() {}, nil
	}
	temp, err := os.CreateTemp("", "pushstore")
	if err != nil {
		return nil, nil, err
	}
	// The copy contains secrets. Remove its name at once, so that nothing is
	// left behind if the process is killed. That fails on Windows, which cannot
	// remove an open file.
	isRemoved := os.Remove(temp.Name()) == nil
	release := func() {
		_ = temp.Close()
		if !isRemoved {
			_ = os.Remove(temp.Name())
		}
	}
	c.progress.begin("reading the file", 0)
	stop := context.AfterFunc(ctx, func() { _ = f.Close() }) // ends a blocked read
	defer stop()
	pipe := &watchedReader{ctx: ctx, r: f, progress: c.progress}
	size, err := io.Copy(temp, io.LimitReader(pipe, maxImportBytes+1))
	if err != nil {
		release()
		return nil, nil, err
	}
	return io.NewSectionReader(temp, 0, size), release, nil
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
