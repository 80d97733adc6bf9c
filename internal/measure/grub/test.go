package grub

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// test is the command [, whose last argument is then ]. GRUB reads its arguments from left to right: -a binds tighter than -o.
func test(r *run, c call) (value, error) {
	args := c.args
	if n := len(args) - 1; n >= 0 && args[n] == "]" {
		args = args[:n]
	}
	ok, rest, err := r.test(args, 0)
	if err == nil && len(rest) > 0 {
		err = fmt.Errorf("%w: ) in a test without (", ErrScript)
	}
	return truth(ok), err
}

func (r *run) test(args []string, depth int) (ok bool, rest []string, err error) {
	or, and, invert := false, true, false
	update := func(holds bool) {
		and = and && holds != invert
		invert = false
	}
	for len(args) > 0 {
		if len(args) > 2 {
			if holds, known := compare(args[0], args[1], args[2]); known {
				update(holds)
				args = args[3:]
				continue
			}
			if strings.HasPrefix(args[1], "-nt") || strings.HasPrefix(args[1], "-ot") {
				return false, nil, fmt.Errorf("%w: a comparison of the times of files", ErrUnsupported)
			}
			if args[1] == "-pgt" || args[1] == "-plt" {
				return false, nil, fmt.Errorf("%w: a comparison with %s", ErrUnsupported, args[1])
			}
		}
		if len(args) > 1 {
			holds, known, err := r.check(args[0], args[1])
			if err != nil {
				return false, nil, err
			}
			if known {
				update(holds)
				args = args[2:]
				continue
			}
		}
		first := args[0]
		args = args[1:]
		switch first {
		case ")":
			return or || and, args, nil
		case "(":
			if depth++; depth > maxDepth {
				return false, nil, fmt.Errorf("%w: a test with more than %d (", ErrScript, maxDepth)
			}
			var holds bool
			if holds, args, err = r.test(args, depth); err != nil {
				return false, nil, err
			}
			depth--
			update(holds)
		case "!":
			invert = !invert
		case "-a":
		case "-o":
			or, and = or || and, true
		default:
			update(first != "")
		}
	}
	return or || and, nil, nil
}

// compare is a test with two values.
func compare(a, operator, b string) (holds, known bool) {
	switch operator {
	case "=", "==":
		return a == b, true
	case "!=":
		return a != b, true
	case "<":
		return a < b, true
	case "<=":
		return a <= b, true
	case ">":
		return a > b, true
	case ">=":
		return a >= b, true
	}
	x, y := leading(a), leading(b)
	switch operator {
	case "-eq":
		return x == y, true
	case "-ne":
		return x != y, true
	case "-lt":
		return x < y, true
	case "-le":
		return x <= y, true
	case "-gt":
		return x > y, true
	case "-ge":
		return x >= y, true
	}
	return false, false
}

// leadingNumber is one as C writes it, at the start of a text.
var leadingNumber = lazyregexp.New(`^-?(0x[0-9a-fA-F]+|0[0-7]+|[1-9][0-9]*)`)

// leading is the number that a text begins with, or 0.
func leading(s string) int64 {
	n, _ := strconv.ParseInt(leadingNumber.FindString(strings.TrimLeft(s, blanks)), 0, 64) // a text without a number is 0 for GRUB too
	return n
}

// check is a test with one value.
func (r *run) check(operator, name string) (holds, known bool, err error) {
	switch operator {
	case "-n":
		return name != "", true, nil
	case "-z":
		return name == "", true, nil
	case "-s": // GRUB opens the file for its size, and so measures it
		data, err := r.open(name)
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		return len(data) > 0, true, err
	case "-e", "-f", "-d":
		info, err := r.stat(name)
		if errors.Is(err, fs.ErrNotExist) {
			return false, true, nil
		}
		if err != nil {
			return false, true, err
		}
		return operator == "-e" || info.IsDir() == (operator == "-d"), true, nil
	}
	return false, false, nil
}
