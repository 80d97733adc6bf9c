package grub

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// blsCfg makes entries of the menu from files, as the GRUB of Red Hat and Fedora does (Boot Loader Specification, type 1).
func blsCfg(r *run, c call) (value, error) {
	if len(c.args) > 0 {
		return value{}, fmt.Errorf("%w: blscfg with arguments", ErrUnsupported)
	}
	for _, name := range []string{"early_initrd", "devicetree", "blsdir", "save_default"} {
		if v := r.variable(name); v.text != "" && v.text != "false" || v.unknown != "" {
			return value{}, fmt.Errorf("%w: the variable %s for blscfg", ErrUnsupported, name)
		}
	}
	directories := []string{"/loader/entries", "/boot/loader/entries"}
	var names []string
	for _, directory := range directories {
		p, inside, err := r.place(directory)
		if err != nil {
			return value{}, err
		}
		files, err := fs.ReadDir(p.Files, inside)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return value{}, err
		}
		for _, f := range files {
			if name := f.Name(); !strings.HasPrefix(name, ".") && strings.HasSuffix(name, ".conf") {
				names = append(names, "("+p.Name+")"+path.Join("/", directory, name))
			}
		}
		break
	}
	if len(names) > 1 {
		return value{}, fmt.Errorf("%w: %d files in %s. GRUB reads and measures them in the order of the disk, which a mounted file system does not show", ErrUnsupported, len(names), path.Dir(names[0]))
	}
	for _, name := range names {
		raw, err := r.open(name)
		if err != nil {
			return value{}, err
		}
		if len(raw) > maxScript {
			return value{}, fmt.Errorf("%w: %s has %d bytes, at most %d are read", ErrScript, name, len(raw), maxScript)
		}
		e, err := r.blsEntry(name, string(raw))
		if err != nil {
			return value{}, err
		}
		if e != nil {
			r.entries = append(r.entries, *e)
		}
	}
	return exit(true), nil
}

// blsEntry is the entry that a file describes: lines with a key and a value. It is nil if the file names no kernel.
func (r *run) blsEntry(name, text string) (*entry, error) {
	keys := map[string][]string{}
	for line := range strings.Lines(text) {
		line = strings.TrimLeft(strings.TrimSuffix(line, "\n"), " \t")
		if strings.HasPrefix(line, "#") {
			continue
		}
		at := strings.IndexByte(line, ' ')
		if at < 0 {
			at = strings.IndexByte(line, '\t')
		}
		if at < 0 || at == len(line)-1 {
			break // GRUB reads no further
		}
		keys[line[:at]] = append(keys[line[:at]], strings.TrimLeft(line[at:], " \t"))
	}
	first := func(key string) string { return slices.Concat(keys[key], []string{""})[0] }
	kernel := first("linux")
	if kernel == "" {
		return nil, nil
	}
	e := &entry{id: strings.TrimSuffix(path.Base(name), ".conf"), title: first("title")}
	if e.title == "" {
		e.title = kernel
	}
	e.args = append([]string{e.title}, keys["grub_arg"]...)
	options, err := r.blsOptions(first("options"))
	if err == nil && options == "" {
		options, err = r.blsOptions("$default_kernelopts")
	}
	if err != nil {
		return nil, err
	}
	source := "load_video\nset gfxpayload=keep\ninsmod gzio\nlinux ($root)" + kernel + " " + options + "\n"
	if keys["initrd"] != nil {
		source += "initrd ($root)" + strings.Join(keys["initrd"], " ($root)") + "\n"
	}
	e.source, err = newScript(name, []byte(source))
	return e, err
}

// blsOptions puts variables into the command line of the kernel. A blank follows each one that is set, in place of the one in the text. GRUB loses text
// of one character between variables, or at the end.
func (r *run) blsOptions(text string) (string, error) {
	var b strings.Builder
	literal := 0 // where the text begins that is not written yet
	flush := func(end int) {
		if end-literal > 1 {
			b.WriteString(text[literal:end])
		}
	}
	for at := 0; at < len(text); {
		if text[at] != '$' || at > 0 && text[at-1] == '\\' {
			at++
			continue
		}
		flush(at)
		at++
		n := 0
		for n < len(text)-at && isName(text[at+n]) {
			n++
		}
		last := at+n == len(text)
		v := value{} // a name that is empty or a number is that of no variable
		if n > 0 && text[at] > '9' {
			v = r.variable(text[at : at+n])
		}
		if v.unknown != "" {
			return "", fmt.Errorf("%w: the command line has $%s, which depends on %s", ErrUnknown, text[at:at+n], v.unknown)
		}
		if err := r.spend(len(v.text)); err != nil {
			return "", err
		}
		if v.text != "" && !(last && n == 1) {
			b.WriteString(v.text + " ")
		}
		if at += n; !last && text[at] == ' ' {
			at++
		}
		literal = at
	}
	flush(len(text))
	return b.String(), nil
}

func isName(c byte) bool { return c == '_' || c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'z' }
