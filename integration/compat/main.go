// Command compat checks a checkout of the project against what earlier releases promised to their users, and records what a
// new release promises. README.md says how; ./check runs it.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// checker is one run over one checkout.
type checker struct {
	ctx      context.Context
	root     string         // the checkout
	here     string         // this folder
	tmp      string         // everything that a run writes is below it
	bin      string         // the checkout's commands
	probes   string         // the programs in _probe, built against the checkout
	postgres string         // the directory of PostgreSQL's programs; empty where they are not installed
	only     *regexp.Regexp // the parts to check; nil is all
	accepted map[string]bool
	seen     map[string]bool // JSON fields that commands have printed
	routes   []string        // what servers have answered, as lines of http.txt
	out      io.Writer       // for the lines of the items
	passed   int
	failed   int
}

var quick = flag.Bool("quick", false, "open only the oldest and the newest recording, and leave out the folder "+stoppedFolder)

func main() {
	root := flag.String("root", "", "checkout of the project")
	here := flag.String("here", "", "this folder")
	tmp := flag.String("tmp", "", "folder for everything that is written; it is removed at the end")
	record := flag.String("record", "", "instead of checking, record the checkout as the release of this `name`")
	var only *regexp.Regexp
	flag.Func("only", "check or record only the parts whose names match this regular `expression`", func(text string) (err error) {
		only, err = regexp.Compile(text)
		return err
	})
	flag.Parse()
	forgetSettings()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	code, err := run(ctx, *root, *here, *tmp, *record, only)
	if err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		code = 2
	}
	stop()
	os.Exit(code)
}

// forgetSettings removes the variables that would lead the programs to a cluster, a Vault or a database of the user's.
func forgetSettings() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if strings.HasPrefix(name, "CLAVIGER_") || strings.HasPrefix(name, "VAULT_") || strings.HasPrefix(name, "PG") {
			_ = os.Unsetenv(name)
		}
	}
}

func run(ctx context.Context, root, here, tmp, record string, only *regexp.Regexp) (int, error) {
	defer os.RemoveAll(tmp)
	if _, err := os.Stat(filepath.Join(root, "go.mod")); err != nil {
		return 0, fmt.Errorf("run it from the root of a checkout: %w", err)
	}
	c := &checker{ctx: ctx, root: root, here: here, tmp: tmp, bin: filepath.Join(tmp, "bin"), probes: filepath.Join(tmp, "probes"),
		accepted: map[string]bool{}, seen: map[string]bool{}, postgres: postgresPrograms(), out: os.Stdout}
	if err := c.readAccepted(); err != nil {
		return 0, err
	}
	if err := c.unpackRecordings(); err != nil {
		return 0, err
	}
	c.only = only
	if record != "" && only != nil {
		return 0, c.recordMissing(record)
	}
	if record != "" {
		return 0, c.record(record)
	}
	c.item("build", c.build)
	var parts []func(*checker)
	if c.wants("api") {
		parts = append(parts, (*checker).checkAPI)
	}
	if c.wants("cli") {
		parts = append(parts, (*checker).checkCLI)
	}
	if c.wants("config") {
		parts = append(parts, (*checker).checkConfigs)
	}
	c.sideBySide(append(parts, c.partsOfData()...))
	if c.only == nil { // routes and fields are collected from all parts
		c.compareAnswers()
	}
	if ctx.Err() != nil {
		return 0, errors.New("interrupted")
	}
	fmt.Printf("%d passed, %d failed\n", c.passed, c.failed)
	if c.failed > 0 {
		return 1, nil
	}
	return 0, nil
}

// atOnce is how many parts run at a time. Each of them mostly waits for its processes.
const atOnce = 3

// sideBySide runs parts, each with a checker of its own. It prints their lines in the order of the parts, and adds up what they found.
func (c *checker) sideBySide(parts []func(*checker)) {
	own, lines, done := make([]checker, len(parts)), make([]bytes.Buffer, len(parts)), make([]chan struct{}, len(parts))
	next := make(chan int, len(parts))
	for i := range parts {
		own[i], done[i] = *c, make(chan struct{})
		own[i].seen, own[i].routes, own[i].out, own[i].passed, own[i].failed = map[string]bool{}, nil, &lines[i], 0, 0
		next <- i
	}
	close(next)
	for range atOnce {
		go func() {
			for i := range next {
				parts[i](&own[i])
				close(done[i])
			}
		}()
	}
	for i := range parts {
		<-done[i]
		_, _ = lines[i].WriteTo(c.out)
		maps.Copy(c.seen, own[i].seen)
		c.routes, c.passed, c.failed = append(c.routes, own[i].routes...), c.passed+own[i].passed, c.failed+own[i].failed
	}
}

// wants says whether a part is to be checked. The name of a part is how the names of its items begin.
func (c *checker) wants(part string) bool { return c.only == nil || c.only.MatchString(part) }

// item runs one check and prints its line. A break that accepted.txt has is none.
func (c *checker) item(name string, check func() []string) {
	if c.ctx.Err() != nil {
		return
	}
	breaks := check()
	if c.ctx.Err() != nil {
		return // it was interrupted, which says nothing
	}
	var left []string
	for _, b := range breaks {
		if b = strings.Join(strings.Fields(b), " "); !c.accepted[name+": "+b] {
			left = append(left, b)
		}
	}
	if len(left) == 0 {
		c.passed++
		fmt.Fprintf(c.out, "ok      %s\n", name)
		return
	}
	c.failed++
	const most = 12
	if n := len(left) - most; n > 0 {
		left = append(left[:most], fmt.Sprintf("and %d more", n))
	}
	fmt.Fprintf(c.out, "BROKEN  %s: %s\n", name, strings.Join(left, "; "))
}

// skip prints the line of an item that cannot be checked here.
func (c *checker) skip(name string, why any) { fmt.Fprintf(c.out, "skipped %s: %v\n", name, why) }

// one makes the list of breaks of an error.
func one(err error) []string {
	if err == nil {
		return nil
	}
	return []string{err.Error()}
}

// asError is the inverse of one.
func asError(breaks []string) error {
	if len(breaks) == 0 {
		return nil
	}
	return errors.New(strings.Join(breaks, "; "))
}

// readAccepted reads the breaks that people have decided to accept.
func (c *checker) readAccepted() error {
	lines, err := readLines(filepath.Join(c.here, "accepted.txt"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, l := range lines {
		c.accepted[l] = true
	}
	return err
}

// readLines returns the lines of a file without comments and empty ones.
func readLines(name string) ([]string, error) {
	raw, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	var lines []string
	for l := range strings.Lines(string(raw)) {
		if l = strings.TrimSpace(l); l != "" && !strings.HasPrefix(l, "#") {
			lines = append(lines, l)
		}
	}
	return lines, nil
}

// build compiles the checkout's commands and the probes.
func (c *checker) build() []string {
	if err := os.MkdirAll(c.bin, 0o700); err != nil {
		return one(err)
	}
	if err := os.MkdirAll(c.probes, 0o700); err != nil {
		return one(err)
	}
	const forCopyDisk = "-X=github.com/claviger/claviger/cmd/internal/guest.MapperDir=."
	return one(c.goCommand(c.root, "build", "-buildvcs=false", "-ldflags=-s -w "+forCopyDisk, "-o", c.bin, "./cmd/..."))
}

// buildProbe compiles a program in _probe.
func (c *checker) buildProbe(name string) (string, error) {
	return c.buildProgram(name, filepath.Join(c.here, "_probe", name))
}

var building sync.Mutex // parts share their programs

// buildProgram compiles the files in dir as if they were a package of the checkout, in which nothing is written.
func (c *checker) buildProgram(name, dir string) (string, error) {
	building.Lock()
	defer building.Unlock()
	out := filepath.Join(c.probes, name)
	if _, err := os.Stat(out); err == nil {
		return out, nil
	}
	replace := map[string]string{}
	for _, pattern := range []string{"*.go", "*.json"} {
		files, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			return "", err
		}
		for _, file := range files {
			replace[filepath.Join(c.root, "zz_compat", name, filepath.Base(file))] = file
		}
	}
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": replace})
	if err != nil {
		return "", err
	}
	file := out + ".json"
	if err := os.WriteFile(file, overlay, 0o600); err != nil {
		return "", err
	}
	if err := c.goCommand(c.root, "build", "-buildvcs=false", "-ldflags=-s -w", "-overlay", file, "-o", out, "./zz_compat/"+name); err != nil {
		return "", fmt.Errorf("a program against the Go packages does not build: %w", err)
	}
	return out, nil
}

// probe runs a probe on a directory.
func (c *checker) probe(name, verb, dir string) error {
	program, err := c.buildProbe(name)
	if err != nil {
		return err
	}
	_, err = c.output(dir, nil, program, verb, dir)
	return err
}

// runProbe runs a probe in the site, with any arguments.
func (s *site) runProbe(name string, args ...string) error {
	program, err := s.c.buildProbe(name)
	if err != nil {
		return err
	}
	_, err = s.c.output(s.dir, nil, program, args...)
	return err
}

func (c *checker) goCommand(dir string, args ...string) error {
	_, err := c.output(dir, nil, "go", args...)
	return err
}

// output runs a program to its end and returns what it printed; an error has what it complained about.
func (c *checker) output(dir string, stdin []byte, program string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Stdin = dir, bytes.NewReader(stdin)
	var out, complaint bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &complaint
	if err := cmd.Run(); err != nil {
		text := c.plain(complaint.String() + out.String())
		return out.Bytes(), fmt.Errorf("%s: %w: %s", filepath.Base(program), err, text[:min(len(text), 900)])
	}
	return out.Bytes(), nil
}

var times = regexp.MustCompile(`time=\S+ `)

// plain makes text of a program comparable and short: no temporary folder, no time.
func (c *checker) plain(text string) string {
	text = strings.ReplaceAll(text, c.tmp+string(filepath.Separator), "")
	text = strings.ReplaceAll(text, c.here+string(filepath.Separator), "")
	return strings.TrimSpace(times.ReplaceAllString(text, ""))
}

// compareLines prints one item for each group of the lines in a file: whatever it has must still be among those that are there
// now. The first words of a line, as group returns them, name its item.
func (c *checker) compareLines(kind, file string, now []string, group func(string) string) {
	old, err := readLines(filepath.Join(c.here, file))
	if err != nil {
		c.item(kind, func() []string { return one(err) })
		return
	}
	var names []string
	lines, gone := map[string]int{}, map[string][]string{}
	for _, l := range old {
		g := group(l)
		if lines[g]++; lines[g] == 1 {
			names = append(names, g)
		}
		if !slices.Contains(now, l) {
			gone[g] = append(gone[g], "gone: "+strings.Trim(strings.TrimPrefix(l, g), ": "))
		}
	}
	for _, name := range names {
		if c.postgres == "" && strings.HasSuffix(name, withPostgres) {
			continue // the items that give these commands have said that they are skipped
		}
		if len(gone[name]) == lines[name] {
			gone[name] = []string{"gone, or not reached because of what broke above"}
		}
		c.item(kind+" "+name, func() []string { return gone[name] })
	}
}

// writeLines writes a listing that compareLines reads.
func (c *checker) writeLines(file, about string, lines []string) error {
	slices.Sort(lines)
	return os.WriteFile(filepath.Join(c.here, file), []byte("# "+about+"\n"+strings.Join(slices.Compact(lines), "\n")+"\n"), 0o644)
}
