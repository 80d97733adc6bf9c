package grub

import (
	"fmt"
	"slices"
	"strings"
)

// expand puts variables into words.
func (r *run) expand(s *script, at int, words []word) ([]string, error) {
	var args []string
	for _, w := range words {
		more, pattern, err := r.arguments(w)
		if err == nil && pattern && r.machine.Program.has("regexp") && slices.ContainsFunc(more, isPattern) {
			err = fmt.Errorf("%w: a pattern for names of files", ErrUnsupported)
		}
		if err != nil {
			return nil, r.fail(s, at, err)
		}
		args = append(args, more...)
	}
	return args, nil
}

// isPattern reports whether GRUB's module regexp would put names of files in the place of an argument without quotes.
func isPattern(arg string) bool {
	return strings.ContainsAny(arg, "*?") && strings.ContainsAny(arg[:1], "/(*")
}

// arguments are those that a word stands for. Wild says that one has * or ? without quotes.
func (r *run) arguments(w word) (args []string, wild bool, err error) {
	current, any := "", false // an argument that is being put together
	for _, p := range w {
		if p.kind == literal || p.kind == wildcard {
			current, any, wild = current+p.text, true, wild || p.kind == wildcard
			continue
		}
		values, err := r.values(p)
		if err != nil {
			return nil, false, err
		}
		for i, text := range values {
			if err := r.spend(valueSize + len(text)); err != nil {
				return nil, false, err
			}
			if i > 0 {
				args, current = append(args, current), ""
			}
			if p.kind == quoted {
				current, any = current+text, true
				continue
			}
			first := true
			for field := range strings.FieldsFuncSeq(text, func(c rune) bool { return strings.ContainsRune(blanks, c) }) {
				if !first {
					if err := r.spend(valueSize); err != nil {
						return nil, false, err
					}
					args, current = append(args, current), ""
				}
				current, any, first, wild = current+field, true, false, wild || strings.ContainsAny(field, "*?")
			}
		}
	}
	if any {
		args = append(args, current)
	}
	return args, wild, nil
}

// blanks separate arguments.
const blanks = " \t\n"

// values are those that a variable stands for. Only the parameters of a function are several.
func (r *run) values(p part) ([]string, error) {
	if p.text == "@" || p.text == "*" && p.kind == variable {
		return r.params, nil
	}
	v := r.variable(p.text)
	if v.unknown != "" {
		return nil, fmt.Errorf("%w: the command has $%s, which depends on %s", ErrUnknown, p.text, v.unknown)
	}
	return []string{v.text}, nil
}
