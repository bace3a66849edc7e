// Command release prepares releases of all modules in the repository. In a
// release, the go.mod file of a module requires the other modules by version.
// It has no replace lines, because only builds in the repository need them.
//
//	release -proxy DIR v0.1.0
//	release -tag v0.1.0
//	release -require [-step]
//	release -pushed COMMAND…
//
// With -proxy, it creates a module proxy in DIR, as if v0.1.0 were tagged now.
//
// With -tag, it creates a commit with the go.mod files of the release, and tags
// it for each module. The branch does not change, and nothing is pushed.
//
// With -require, it updates the go.mod files on the branch, for users who get
// modules by commit (.ci/versions).
//
// With -pushed, it runs a command as if the current commit were pushed to the
// repository's address.
//
// All modules have the same version. The command uses committed files only.
// .ci/release calls it, and its test builds an external program with the proxy.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
	"golang.org/x/mod/zip"
)

func main() {
	proxy := flag.String("proxy", "", "make a module proxy in this `folder`")
	tag := flag.Bool("tag", false, "make the release's commit and its tags")
	commits := flag.Bool("require", false,
		"let the modules require each other's latest code, and commit their go.mod files")
	step := flag.Bool("step", false, "with -require, make at most one commit")
	asPushed := flag.Bool("pushed", false, "run a command as if the current commit were pushed")
	flag.Parse()
	var err error
	switch {
	case *asPushed:
		err = runAsPushed(flag.Args())
	case *commits:
		err = errors.Join(changeToTop(), requireCommitted(*step))
	default:
		err = run(*proxy, *tag, flag.Arg(0))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func run(proxy string, tag bool, version string) error {
	if proxy == "" && !tag || flag.NArg() > 1 {
		return errors.New("want -proxy DIR or -tag, and a version")
	}
	if semver.Canonical(version) != version || version == "" ||
		semver.Major(version) != "v0" && semver.Major(version) != "v1" {
		return fmt.Errorf("%q is not a version such as v0.1.0 (from v2 on, import paths change)",
			version)
	}
	if err := changeToTop(); err != nil {
		return err
	}
	var err error
	if tag {
		if err := checkReady(version); err != nil {
			return err
		}
		if proxy == "" {
			if proxy, err = os.MkdirTemp("", "proxy"); err != nil {
				return err
			}
			defer os.RemoveAll(proxy)
		}
	}
	tree, err := os.MkdirTemp("", "release")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tree)
	if err := removeCached(version); err != nil {
		return err
	}
	if err := checkout(tree); err != nil {
		return err
	}
	ms, err := modules(tree)
	if err != nil {
		return err
	}
	if proxy, err = filepath.Abs(proxy); err != nil {
		return err
	}
	for _, m := range ms {
		if err := m.release(proxy, version, ms); err != nil {
			return fmt.Errorf("%s: %w", m.path, err)
		}
		fmt.Println(m.path, version)
	}
	if !tag {
		return nil
	}
	return tagAll(tree, version, ms)
}

func changeToTop() error {
	top, err := git("rev-parse", "--show-toplevel")
	if err != nil {
		return err
	}
	return os.Chdir(top)
}

// checkReady returns an error that lists what is missing before a version can
// be tagged.
func checkReady(version string) error {
	var errs []error
	if status, err := git("status", "--porcelain"); err != nil || status != "" {
		errs = append(errs, errors.New("there are changes that are not committed"))
	}
	changes, err := os.ReadFile("docs/CHANGELOG.md")
	if err != nil || !bytes.Contains(changes, []byte("\n## "+version)) {
		errs = append(errs, fmt.Errorf("docs/CHANGELOG.md has no section %q", "## "+version))
	}
	tags, err := git("tag", "--list", "v*")
	if err != nil {
		errs = append(errs, err)
	}
	for t := range strings.FieldsSeq(tags) {
		if semver.Compare(t, version) >= 0 {
			errs = append(errs, fmt.Errorf("%s is not newer than the tag %s", version, t))
		}
	}
	return errors.Join(errs...)
}

// checkout writes the files of the current commit to a folder.
func checkout(dir string) error {
	archive := filepath.Join(dir, "archive.tar")
	defer os.Remove(archive)
	if _, err := git("archive", "-o", archive, "HEAD"); err != nil {
		return err
	}
	_, err := output(exec.Command("tar", "-x", "-f", archive, "-C", dir))
	return err
}

// mod is a module of the repository.
type mod struct {
	dir    string // the folder on disk
	path   string // the module path
	folder string // the folder in the repository, "." for the root
	file   *modfile.File
}

// siblings returns the other modules of the repository that m requires.
func (m *mod) siblings(ms []*mod) (siblings []*mod) {
	for _, r := range m.file.Require {
		for _, s := range ms {
			if s.path == r.Mod.Path {
				siblings = append(siblings, s)
			}
		}
	}
	return siblings
}

// required returns the version of s that m requires. s is one of m's siblings.
func (m *mod) required(s *mod) string {
	i := slices.IndexFunc(m.file.Require, func(r *modfile.Require) bool {
		return r.Mod.Path == s.path
	})
	return m.file.Require[i].Mod.Version
}

// modules returns the modules in a copy of the repository. Each module comes
// after the modules that it requires.
func modules(tree string) ([]*mod, error) {
	var ms []*mod
	err := filepath.WalkDir(tree, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.Name() != "go.mod" {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		f, err := modfile.Parse(path, b, nil)
		if err != nil {
			return err
		}
		sub, err := filepath.Rel(tree, filepath.Dir(path))
		ms = append(ms, &mod{dir: filepath.Dir(path), path: f.Module.Mod.Path,
			folder: filepath.ToSlash(sub), file: f})
		return err
	})
	if err != nil {
		return nil, err
	}
	var sorted []*mod
	for len(sorted) < len(ms) {
		before := len(sorted)
		for _, m := range ms {
			if !slices.Contains(sorted, m) &&
				!slices.ContainsFunc(m.siblings(ms), func(s *mod) bool {
					return !slices.Contains(sorted, s)
				}) {
				sorted = append(sorted, m)
			}
		}
		if len(sorted) == before {
			return nil, errors.New("the requirements of the modules form a cycle")
		}
	}
	return sorted, nil
}

// release writes the go.mod and go.sum of a release, and adds the module to the
// proxy.
func (m *mod) release(proxy, version string, ms []*mod) error {
	if err := module.Check(m.path, version); err != nil {
		return err
	}
	for _, s := range m.siblings(ms) {
		if err := m.file.AddRequire(s.path, version); err != nil {
			return err
		}
	}
	for _, s := range ms {
		if err := m.file.DropReplace(s.path, ""); err != nil {
			return err
		}
	}
	m.file.Cleanup()
	if len(m.file.Replace) > 0 {
		return fmt.Errorf("go.mod replaces %s, but the builds of users ignore replace lines",
			m.file.Replace[0].Old.Path)
	}
	b, err := m.file.Format()
	if err != nil {
		return err
	}
	file := filepath.Join(m.dir, "go.mod")
	if err := os.WriteFile(file, b, 0o644); err != nil {
		return err
	}
	// Add the hashes of the other modules' releases to go.sum.
	tidy := exec.Command("go", "mod", "tidy")
	tidy.Dir = m.dir
	tidy.Env = Env(proxy)
	if out, err := tidy.CombinedOutput(); err != nil {
		return fmt.Errorf("go mod tidy: %w\n%s", err, out)
	}
	if b, err = os.ReadFile(file); err != nil {
		return err
	}
	escaped, err := module.EscapePath(m.path)
	if err != nil {
		return err
	}
	at := filepath.Join(proxy, filepath.FromSlash(escaped), "@v")
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	var archive bytes.Buffer
	if err := zip.CreateFromDir(&archive, module.Version{Path: m.path, Version: version},
		m.dir); err != nil {
		return err
	}
	info, err := json.Marshal(struct {
		Version string
		Time    time.Time
	}{version, time.Now().UTC().Truncate(time.Second)})
	if err != nil {
		return err
	}
	for name, b := range map[string][]byte{version + ".mod": b, version + ".zip": archive.Bytes(),
		version + ".info": info, "list": []byte(version + "\n")} {
		if err := os.WriteFile(filepath.Join(at, name), b, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// Env returns an environment in which the go command looks for modules in the
// proxy first, and then in the usual places. It does not look up the
// repository's modules in the public checksum database, which does not contain
// the new release yet. It does not use the build cache's index of a module,
// which can be from an earlier attempt with other code.
func Env(proxy string) []string {
	usual, err := exec.Command("go", "env", "GOPROXY").Output()
	if err != nil {
		usual = []byte("direct")
	}
	return append(os.Environ(), "GOWORK=off", "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod",
		"GONOSUMDB=github.com/xmpp-push/*", "GONOPROXY=none", "GOPRIVATE=", "GODEBUG=goindex=0",
		"GOPROXY=file://"+proxy+","+strings.TrimSpace(string(usual)))
}

// removeCached removes a version of the repository's modules from the module
// cache. After an earlier attempt, the cache can contain other code for this
// version.
func removeCached(version string) error {
	out, err := exec.Command("go", "env", "GOMODCACHE").Output()
	if err != nil {
		return err
	}
	cache := strings.TrimSpace(string(out))
	const ours = "github.com/xmpp-push"
	var found []string
	for _, root := range []string{filepath.Join(cache, ours),
		filepath.Join(cache, "cache", "download", ours)} {
		err := filepath.WalkDir(root, func(path string, d os.DirEntry, err error) error {
			switch {
			case errors.Is(err, os.ErrNotExist) && path == root:
				return filepath.SkipAll
			case err != nil:
				return err
			case d.IsDir() && strings.HasSuffix(path, "@"+version):
				found = append(found, path)
				return filepath.SkipDir
			case !d.IsDir() && strings.HasPrefix(d.Name(), version+"."):
				found = append(found, path)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for _, path := range found {
		err := filepath.WalkDir(path, func(path string, d os.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				err = os.Chmod(path, 0o700) // folders in the cache are read-only
			}
			return err
		})
		if err := errors.Join(err, os.RemoveAll(path)); err != nil {
			return err
		}
	}
	return nil
}

// tagAll creates a commit that contains the go.mod and go.sum files of the
// release. Its parent is the current commit, but it is not on the branch.
// tagAll adds a tag for each module to the new commit.
func tagAll(tree, version string, ms []*mod) error {
	repository, err := git("rev-parse", "--absolute-git-dir")
	if err != nil {
		return err
	}
	// in runs git with the files of tree, and with an index of its own.
	in := func(args ...string) (string, error) {
		cmd := exec.Command("git", args...)
		cmd.Dir = tree
		cmd.Env = append(os.Environ(), "GIT_DIR="+repository, "GIT_WORK_TREE="+tree,
			"GIT_INDEX_FILE="+filepath.Join(tree, ".index"))
		return output(cmd)
	}
	if _, err := in("read-tree", "HEAD"); err != nil {
		return err
	}
	if _, err := in("add", ":(glob)**/go.mod", ":(glob)**/go.sum"); err != nil {
		return err
	}
	written, err := in("write-tree")
	if err != nil {
		return err
	}
	commit, err := git("commit-tree", written, "-p", "HEAD", "-m", "release "+version)
	if err != nil {
		return err
	}
	for _, m := range ms {
		name := path.Join(m.folder, version)
		if _, err := git("tag", "-a", name, commit, "-m", m.path+" "+version); err != nil {
			return err
		}
	}
	fmt.Println("tagged", commit, "- look at it, then push the tags:  git push origin", version,
		"'refs/tags/*/"+version+"'")
	return nil
}

func git(args ...string) (string, error) { return output(exec.Command("git", args...)) }

func output(cmd *exec.Cmd) (string, error) {
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, &errs)
	}
	return strings.TrimSpace(string(out)), nil
}
