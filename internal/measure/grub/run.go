package grub

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"strconv"
	"strings"
)

// errStarted ends the run: the kernel has started.
var errStarted = errors.New("started")

// Limits of a run. Configurations of distributions have some hundreds of commands.
const (
	maxSteps = 100_000
	maxText  = 64 << 20 // bytes of all commands, and of the variables in them

	valueSize = 64 // bytes that an argument or a variable takes beside its text, about
)

// value is that of a variable or of a command, or the reason why it is not known.
type value struct {
	text    string
	unknown string
}

// scope is what a configuration sees: its variables and its menu.
type scope struct {
	env      map[string]value
	exported map[string]bool // variables that a scope inside of this one sees
	entries  []entry
}

// within is a scope inside of the current one, for another configuration or a submenu. It begins with the exported variables. The GRUB of Red Hat exports all.
func (r *run) within() (*scope, error) {
	if err := r.spend(valueSize * len(r.env)); err != nil {
		return nil, err
	}
	inner := &scope{env: maps.Clone(r.env), exported: maps.Clone(r.exported)}
	if !r.machine.Program.has("blscfg") {
		maps.DeleteFunc(inner.env, func(name string, _ value) bool { return !inner.exported[name] })
	}
	return inner, nil
}

// entry is one of the menu.
type entry struct {
	title, id string
	submenu   bool
	args      []string
	source    *script
}

// function is a name for commands.
type function struct {
	source *script
	body   []statement
}

type run struct {
	machine *Machine
	boot    Boot
	*scope
	functions map[string]function
	modules   map[string]string // of each command that is not in the core
	params    []string          // $1 and so on
	status    value             // $?
	steps     int
	text      int // bytes
	read      int64
	depth     int
	loops     int               // that run
	breaks    int               // how many of them end
	again     bool              // the last of them goes on with its next round
	returned  bool              // from a function
	loaded    bool              // a kernel
	saved     bool              // save_env has changed a file
	ids       map[volume]string // that searches have found
}

// placed is an error with the line that it comes from.
type placed struct {
	line string
	err  error
}

func (p *placed) Error() string { return p.line + ": " + p.err.Error() }
func (p *placed) Unwrap() error { return p.err }

// fail says where the run had to stop: at the innermost line.
func (r *run) fail(s *script, at int, err error) error {
	if _, ok := errors.AsType[*placed](err); ok || errors.Is(err, errStarted) {
		return err
	}
	return &placed{s.at(at), err}
}

// spend counts text against the limit.
func (r *run) spend(n int) error {
	if r.text += n; r.text > maxText {
		return fmt.Errorf("%w: commands of more than %d bytes", ErrScript, maxText)
	}
	return nil
}

// config runs a configuration file.
func (r *run) config(name string) error {
	raw, err := r.open(name)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("%w: %w", ErrUnsupported, err)
		}
		return err
	}
	s, err := newScript(name, raw)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(name, "(") {
		name = "(" + r.variable("root").text + ")" + name
	}
	before := map[string]value{}
	for variable, text := range map[string]string{"config_file": name, "config_directory": name[:max(strings.LastIndexByte(name, '/'), 0)]} {
		before[variable] = r.env[variable]
		r.env[variable], r.exported[variable] = value{text: text}, true
	}
	err = r.source(s)
	maps.Copy(r.env, before)
	return err
}

func (r *run) source(s *script) error {
	list, err := s.parse()
	if err != nil {
		return err
	}
	return r.list(s, list)
}

// deeper counts calls and menus within each other. The caller takes one from depth at the end.
func (r *run) deeper() error {
	if r.depth++; r.depth > maxDepth {
		return fmt.Errorf("%w: more than %d nested calls and menus", ErrScript, maxDepth)
	}
	return nil
}

func (r *run) list(s *script, list []statement) error {
	defer func() { r.depth-- }()
	if err := r.deeper(); err != nil {
		return err
	}
	for i := range list {
		if r.breaks > 0 || r.returned {
			return nil
		}
		if err := r.statement(s, &list[i]); err != nil {
			return err
		}
	}
	return nil
}

// holds runs a condition, and says whether it is true.
func (r *run) holds(s *script, at int, when []statement) (bool, error) {
	if err := r.list(s, when); err != nil {
		return false, err
	}
	if r.status.unknown != "" {
		return false, r.fail(s, at, fmt.Errorf("%w: this branch depends on %s", ErrUnknown, r.status.unknown))
	}
	return r.status.text == "0", nil
}

func (r *run) statement(s *script, c *statement) error {
	if r.steps++; r.steps > maxSteps {
		return r.fail(s, c.at, fmt.Errorf("%w: more than %d commands", ErrScript, maxSteps))
	}
	switch c.kind {
	case "":
		return r.command(s, c)
	case "function":
		r.functions[c.name] = function{s, c.then}
		return nil
	case "if":
		ok, err := r.holds(s, c.at, c.when)
		if err != nil || r.returned {
			return err
		}
		then := c.then
		if !ok {
			then = c.other
		}
		if len(then) == 0 {
			r.status = exit(true)
		}
		return r.list(s, then)
	}
	r.loops++
	defer func() { r.loops-- }()
	if c.kind == "for" {
		words, err := r.expand(s, c.at, c.words)
		if err != nil {
			return err
		}
		for _, w := range words {
			if err := r.set(c.name, w); err != nil {
				return r.fail(s, c.at, err)
			}
			if err := r.list(s, c.then); err != nil {
				return err
			}
			if r.left() {
				break
			}
		}
		return nil
	}
	for {
		ok, err := r.holds(s, c.at, c.when)
		if err != nil || r.returned || ok == (c.kind == "until") {
			return err
		}
		if err := r.list(s, c.then); err != nil || r.left() {
			return err
		}
	}
}

// left reports after a round of a loop whether the loop ends.
func (r *run) left() bool {
	if r.breaks == 0 {
		return r.returned
	}
	r.breaks--
	return r.breaks > 0 || !r.again
}

// command measures a command with its arguments, and does what it says.
func (r *run) command(s *script, c *statement) error {
	args, err := r.expand(s, c.at, c.words)
	if err != nil {
		return err
	}
	if c.block != "" {
		args = append(args, c.block)
	}
	if len(args) == 0 || args[0] == "" {
		return nil
	}
	text := strings.Join(args, " ")
	if err := r.spend(len(text)); err != nil {
		return r.fail(s, c.at, err)
	}
	r.boot.Events = append(r.boot.Events, Event{Command: true, Subject: "grub_cmd: " + text, Data: []byte(text)})
	invert := args[0] == "!"
	if invert {
		if args = args[1:]; len(args) == 0 {
			return r.fail(s, c.at, fmt.Errorf("%w: ! without a command", ErrScript))
		}
	}
	status, err := r.call(call{args[0], args[1:], s, c})
	if err != nil {
		return r.fail(s, c.at, err)
	}
	if known, ok := r.machine.Known[strings.Join(args, " ")]; ok && status.unknown != "" {
		code, err := strconv.ParseUint(known, 10, 31)
		if err != nil {
			return r.fail(s, c.at, fmt.Errorf("%w: %s needs an exit code, not %q", ErrUnknown, status.unknown, known))
		}
		status = value{text: strconv.FormatUint(code, 10)}
	}
	if invert && status.unknown == "" {
		status = truth(status.text != "0")
	}
	r.status = status
	return nil
}

// failed is the status of a command that ends with an error. Its number differs between file systems and versions.
var failed = value{text: "failed"}

// exit is the status of a command that succeeds or not.
func exit(ok bool) value {
	if ok {
		return truth(true)
	}
	return failed
}

// truth is the status of a test.
func truth(ok bool) value {
	if ok {
		return value{text: "0"}
	}
	return value{text: "1"}
}

// call runs a command, a function or an assignment.
func (r *run) call(c call) (value, error) {
	if do, ok := commands[c.name]; ok {
		if module, ok := r.modules[c.name]; ok && !r.machine.Program.has(module) {
			return value{}, fmt.Errorf("%w: GRUB reads its module %s from the disk for %s", ErrUnsupported, module, c.name)
		}
		return do(r, c)
	}
	if f, ok := r.functions[c.name]; ok {
		params := r.params
		r.params = c.args
		err := r.list(f.source, f.body)
		r.params, r.returned = params, false
		return r.status, err
	}
	if variable, text, ok := strings.Cut(c.name, "="); ok {
		return exit(true), r.set(variable, text)
	}
	return value{}, fmt.Errorf("%w: the command %s", ErrUnsupported, c.name)
}

func (r *run) variable(name string) value {
	switch {
	case name == "?" && r.status == failed:
		if known, ok := r.machine.Known[name]; ok {
			return value{text: known}
		}
		return value{unknown: "the number of GRUB's error"}
	case name == "?":
		return r.status
	case name == "#":
		return value{text: strconv.Itoa(len(r.params))}
	case name == "*":
		return value{text: strings.Join(r.params, " ")}
	case name[0] >= '0' && name[0] <= '9':
		if n, err := strconv.Atoi(name); err == nil && n > 0 && n <= len(r.params) {
			return value{text: r.params[n-1]}
		}
		return value{}
	}
	v := r.env[name]
	if known, ok := r.machine.Known[name]; ok && v.unknown != "" {
		return value{text: known}
	}
	return v
}

// set gives a variable a value. Some of them make GRUB read files.
func (r *run) set(name, text string) error {
	if inner, ok := strings.CutPrefix(text, "("); ok && name == "root" && strings.HasSuffix(inner, ")") {
		text = strings.TrimSuffix(inner, ")")
	}
	r.env[name] = value{text: text}
	switch name {
	case "prefix":
		return r.lists(text)
	case "lang", "locale_dir":
		directory, language := r.env["locale_dir"].text, r.env["lang"].text
		if directory == "" {
			directory = r.env["prefix"].text + "/locale"
		}
		short, _, _ := strings.Cut(language, "_")
		for _, name := range []string{language, short} {
			for _, ending := range []string{".mo", ".mo.gz", ".gmo"} {
				if _, err := r.stat(directory + "/" + name + ending); name != "" && !errors.Is(err, fs.ErrNotExist) {
					return fmt.Errorf("%w: messages in the language %s", ErrUnsupported, language)
				}
			}
		}
	case "theme":
		if text != "" {
			return fmt.Errorf("%w: a theme for the menu", ErrUnsupported)
		}
	}
	return nil
}

// menu starts the default entry.
func (r *run) menu() error {
	defer func() { r.depth-- }()
	if err := r.deeper(); err != nil {
		return err
	}
	if len(r.entries) == 0 {
		return nil
	}
	choice := r.variable("default")
	if choice.unknown != "" {
		return fmt.Errorf("%w: the default entry depends on %s", ErrUnknown, choice.unknown)
	}
	first, rest := cutChoice(choice.text)
	n := r.find(first)
	if strings.IndexAny(first, "0123456789") == 0 && n != r.numbered(leading(first)) {
		return fmt.Errorf("%w: the default entry %q. Some versions of GRUB take it for a number, and others for a name", ErrUnsupported, first)
	}
	e := r.entries[n]
	chosen := strings.ReplaceAll(e.id, ">", ">>")
	if before := r.env["chosen"].text; before != "" {
		chosen = before + ">" + chosen
	}
	r.env["chosen"], r.exported["chosen"] = value{text: chosen}, true
	if e.submenu {
		inner, err := r.within()
		if err != nil {
			return err
		}
		outer := r.scope
		r.scope = inner
		defer func() { r.scope = outer }()
	}
	r.env["default"] = value{text: rest}
	r.params = e.args
	if err := r.source(e.source); err != nil {
		return err
	}
	if r.loaded {
		return errStarted
	}
	if e.submenu {
		return r.menu()
	}
	return fmt.Errorf("%w: %q", ErrNoKernel, e.title)
}

// cutChoice splits a choice at the > between an entry and one of its submenu. A doubled one belongs to the name.
func cutChoice(text string) (first, rest string) {
	for i := 0; i < len(text); i++ {
		if text[i] != '>' {
			continue
		}
		if i++; i == len(text) || text[i] != '>' {
			return strings.ReplaceAll(text[:i-1], ">>", ">"), text[i:]
		}
	}
	return strings.ReplaceAll(text, ">>", ">"), ""
}

// find returns the number of the entry with an id, title or number. Without such an entry GRUB takes the first.
func (r *run) find(choice string) int {
	for i, e := range r.entries {
		if choice == e.id || choice == e.title {
			return i
		}
	}
	return r.numbered(leading(choice))
}

// numbered returns the number of an entry if there is such an entry, and otherwise that of the first.
func (r *run) numbered(n int64) int {
	if n < 0 || n >= int64(len(r.entries)) {
		return 0
	}
	return int(n)
}
