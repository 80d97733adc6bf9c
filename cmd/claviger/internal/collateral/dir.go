package collateral

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// storedSet describes one collateral set in a directory. It holds a report if the set verifies, and an error otherwise.
type storedSet struct {
	File string `json:"file"`
	OK   bool   `json:"ok"`
	*setReport
	Error  string `json:"error,omitempty"`
	Reason string `json:"reason,omitempty"`
}

var errInvalidSets = errors.New("sets are invalid or expired; fetch or import them again")

// showDirectory verifies every set in a directory and prints when each one expires.
func showDirectory(s *cli.Streams, t *verification.Trust, dir string) error {
	list, err := listSets(dir)
	if err != nil {
		return err
	}
	d, err := t.Directory(dir, verification.ChoiceFlags{})
	if err != nil {
		return err
	}

	sets := make([]storedSet, 0, len(list))
	bad := 0
	for _, r := range list {
		k := storedSet{File: r.String() + ".json"}
		set, err := d.Load(r)
		if err == nil {
			k.OK = true
			k.setReport = new(describeSet(t, set))
		} else {
			bad++
			k.Error = err.Error()
			if e, ok := errors.AsType[*verification.CollateralError](verification.Reasoned(err)); ok {
				k.Reason = e.Reason()
			}
		}
		sets = append(sets, k)
	}

	out := struct {
		Verified bool        `json:"verified"` // always true: every set was checked, and one that failed has "ok": false
		Sets     []storedSet `json:"sets"`
	}{true, sets}
	err = s.Print(out, func(w io.Writer) { writeStoredSets(w, dir, sets) })
	if err != nil {
		return err
	}
	if bad > 0 {
		return fmt.Errorf("%d of %d %w", bad, len(sets), errInvalidSets)
	}
	return nil
}

func writeStoredSets(w io.Writer, dir string, sets []storedSet) {
	if len(sets) == 0 {
		fmt.Fprintf(w, "%s holds no collateral\n", dir)
	}
	for i, k := range sets {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if k.OK {
			k.writeText(w)
			continue
		}
		cli.Rows{W: w}.Add("set", "%s", k.File)
		cli.Rows{W: w}.Add("NOT VALID", "%s", k.Error)
	}
}
