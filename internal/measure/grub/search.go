package grub

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
)

// search finds a partition by the UUID or label of its file system, or by a file.
func search(r *run, c call) (value, error) {
	args := c.args
	kind, variable, id := "", "", ""
	var hints []string
	for len(args) > 0 {
		name, text, ok := strings.Cut(args[0], "=")
		args = args[1:]
		switch name {
		case "--fs-uuid", "-u", "--label", "-l", "--file", "-f":
			kind = name
		case "--set", "-s":
			switch variable = "root"; {
			case ok:
				variable = text
			case len(args) > 0 && !strings.HasPrefix(args[0], "-"):
				variable, args = args[0], args[1:]
			}
		case "--hint", "--hint-efi", "--hint-baremetal":
			if !ok && len(args) > 0 {
				text, args = args[0], args[1:]
			}
			hints = append(hints, text)
		case "--no-floppy", "--efidisk-only":
		default:
			if strings.HasPrefix(name, "--hint-") {
				continue // of another platform
			}
			if strings.HasPrefix(name, "-") || id != "" {
				return value{}, fmt.Errorf("%w: search %s", ErrUnsupported, name)
			}
			id = name
		}
	}
	if id == "" { // --set took the last word
		id, variable = variable, "root"
	}
	return r.search(kind == "--file" || kind == "-f", kind == "--label" || kind == "-l", id, variable, hints)
}

// searchOne is search in the form that grub-install writes: what, variable, hints.
func searchOne(r *run, c call) (value, error) {
	args := c.args
	if len(args) == 0 {
		return exit(false), nil
	}
	variable := "root"
	if len(args) > 1 {
		variable = args[1]
	}
	return r.search(c.name == "search.file", c.name == "search.fs_label", args[0], variable, args[min(2, len(args)):])
}

func (r *run) search(file, label bool, id, variable string, hints []string) (value, error) {
	found := ""
	for _, p := range r.machine.Partitions {
		if !file {
			break
		}
		_, err := r.stat("(" + p.Name + ")" + id)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return value{}, err
		}
		if found != "" {
			return value{}, fmt.Errorf("%w: several partitions have %s", ErrUnsupported, id)
		}
		found = p.Name
	}
	if !file {
		found = r.partition(label, id, hints)
		r.ids[volume{found, label}] = id
		if found == "" {
			return value{}, fmt.Errorf("%w: which partition has the file system %s", ErrUnknown, id)
		}
	}
	if found != "" && variable != "" {
		return exit(true), r.set(variable, found)
	}
	return exit(found != ""), nil
}

// volume stands for the label of a partition, or for its UUID.
type volume struct {
	partition string
	label     bool
}

// partition is the one that has a file system: as the caller says, as a hint says, or the only one beside GRUB's own. A hint at a volume of LVM, RAID
// or encryption says that it is none of the partitions, and one with FAT may be GRUB's own. A partition has only one UUID, and one label.
func (r *run) partition(label bool, id string, hints []string) string {
	if name, ok := r.machine.Known[id]; ok {
		return name
	}
	var others []string
	for _, p := range r.machine.Partitions {
		if slices.Contains(hints, p.Name) {
			return p.Name
		}
		if p.Name != r.machine.Start {
			others = append(others, p.Name)
		}
	}
	logical := func(hint string) bool { return strings.Contains(hint, "/") }
	fat := len(id) == len("ABCD-1234") && id[4] == '-'
	if len(others) == 1 && !fat && !slices.ContainsFunc(hints, logical) && cmp.Or(r.ids[volume{others[0], label}], id) == id {
		return others[0]
	}
	return ""
}
