package audittrail

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/tiles"
)

const maxLine = 64 << 10 // bytes

// VerifyFlags holds the flags of 'claviger audit verify'.
type VerifyFlags struct {
	Cluster        connect.Flags
	Log, Witnesses string
	Partial        bool
}

// Run checks the lines in the named file, and prints a report.
func (f *VerifyFlags) Run(ctx context.Context, s *cli.Streams, name string) error {
	if f.Log == "" {
		return cli.Usagef("--log is missing: specify the directory or address at which 'claviger log publish' publishes the log")
	}
	cluster, err := f.Cluster.PinnedOffline()
	if err != nil {
		return err
	}
	watcher, err := connect.NewWatcher(s, cluster, f.Log, f.Witnesses)
	if err != nil {
		return err
	}
	in, _, err := s.Open(name, math.MaxInt64)
	if err != nil {
		return err
	}
	defer in.Close()
	checkLeaf, err := watcher.LeafChecker(ctx)
	if err != nil {
		return fmt.Errorf("reading the published log: %w", err)
	}
	v := &verifier{checkLeaf: checkLeaf}
	if err := v.checkLines(ctx, in); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := s.Print(v.report, v.report.printText); err != nil {
		return err
	}
	return v.report.verdict(f.Partial)
}

// verifier checks saved lines. They may repeat, be in any order, and belong to several policies.
type verifier struct {
	checkLeaf func(epoch, index uint64, leaf [32]byte) error
	report    report
}

// checkLines fills the report. It returns an error only if the input or the log cannot be read.
func (v *verifier) checkLines(ctx context.Context, in io.Reader) error {
	if err := scanLines(ctx, in, v.checkLine); err != nil {
		return err
	}
	for _, p := range v.report.Policies {
		p.checkNumbers(&v.report)
	}
	return nil
}

// scanLines calls use for each line of a saved trail that is not empty, with its number in the file.
func scanLines(ctx context.Context, in io.Reader, use func(n int, raw []byte) error) error {
	text := bufio.NewReader(textfile.NewReader(in))
	if err := checkFileKind(text); err != nil {
		return err
	}
	lines := bufio.NewScanner(text)
	lines.Buffer(nil, maxLine)
	n := 1
	for ; lines.Scan() && ctx.Err() == nil; n++ {
		raw := bytes.Trim(lines.Bytes(), " \t\r\ufeff") // files that were joined can have a byte-order mark on any line
		if len(raw) == 0 {
			continue
		}
		if err := use(n, raw); err != nil {
			return fmt.Errorf("line %d: %w", n, err)
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d has more than %d bytes: the file must have one JSON object per line", n, maxLine)
	}
	return errors.Join(lines.Err(), ctx.Err())
}

// checkFileKind names a file of another kind, such as a compressed one, whose lines would otherwise look forged.
func checkFileKind(text *bufio.Reader) error {
	start, err := text.Peek(text.Size())
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if bytes.HasPrefix(bytes.TrimSpace(start), []byte("{")) { // a key's name can look like the mark of any kind
		return nil
	}
	if kind := files.KindOf(start); kind != "" {
		return fmt.Errorf("expected lines of 'claviger audit --json', but the file is %s", kind)
	}
	return nil
}

func (v *verifier) checkLine(n int, raw []byte) error {
	l, err := parseLine(raw)
	if err != nil {
		v.report.addWrong(n, err.Error())
		return nil
	}
	switch l.Outcome {
	case refused:
		v.report.Refusals++
		return nil
	case gap:
		v.report.addGap(n, l)
		return nil
	}

	err = v.checkLeaf(l.Epoch, *l.Leaf, api.Commitment(l.Opening, l.Record))
	switch {
	case errors.Is(err, tiles.ErrOtherLog):
		v.report.addWrong(n, fmt.Sprintf("the published log has another record at leaf %d", *l.Leaf))
		return nil
	case errors.Is(err, tiles.ErrUnpublished):
		v.report.Unpublished++
		v.report.addFinding(n, "unpublished", fmt.Sprintf("the published log does not have leaf %d of epoch %d", *l.Leaf, l.Epoch))
	case err != nil:
		return fmt.Errorf("reading the published log: %w", err)
	default:
		v.report.Verified++
	}
	v.report.addRelease(n, l)
	return nil
}

// parseLine decodes a line, and compares the readable members of a release with its record. It refuses unknown and repeated
// members, which another program could read in place of the verified ones.
func parseLine(raw []byte) (l line, _ error) {
	if l, ok := reproduceRelease(raw); ok {
		return l, nil
	}
	if !json.Valid(raw) || raw[0] != '{' {
		return l, errors.New("it is not one JSON object in UTF-8, as 'claviger audit --json' prints it")
	}
	if err := api.DecodeJSON(raw, maxLine, &l); err != nil {
		return l, err
	}
	if (l.Outcome == refused || l.Outcome == gap) && l.Record == nil {
		return l, nil
	}
	if l.Record == nil || l.Leaf == nil || l.Number == 0 {
		return l, errors.New("it lacks its record, leaf or number")
	}
	recorded, err := releaseLine(api.AuditLine{Number: l.Number, Index: *l.Leaf, Record: l.Record, Opening: l.Opening})
	if err != nil {
		return l, fmt.Errorf("its record is damaged: %w", err)
	}
	recorded.Policy = l.Policy // the record has only the id
	l.Time = l.Time.UTC()
	if edited := differingMembers(l, recorded); len(edited) > 0 {
		return l, fmt.Errorf("it differs from its record in %s", strings.Join(edited, ", "))
	}
	return l, nil
}

// reproduceRelease is a faster way to accept a release that is byte for byte what 'claviger audit --json' prints for its record.
// It need not find the members reliably, because it compares the whole line afterwards.
func reproduceRelease(raw []byte) (_ line, ok bool) {
	_, name, _ := bytes.Cut(raw, []byte(`"policy":"`))
	name, _, _ = bytes.Cut(name, []byte(`"`))
	_, lastMembers, _ := bytes.Cut(raw, []byte(`,"number":`))
	var saved line
	if json.Unmarshal(append([]byte(`{"number":`), lastMembers...), &saved) != nil || saved.Leaf == nil || saved.Number == 0 {
		return line{}, false
	}
	l, err := releaseLine(api.AuditLine{Number: saved.Number, Index: *saved.Leaf, Record: saved.Record, Opening: saved.Opening})
	if err != nil {
		return line{}, false
	}
	l.Policy = string(name)
	printed, err := json.Marshal(&l)
	return l, err == nil && bytes.Equal(printed, raw)
}

// differingMembers uses reflection, so that no member can be left out of the comparison.
func differingMembers(a, b line) (names []string) {
	for field, value := range reflect.ValueOf(a).Fields() {
		other := reflect.ValueOf(b).FieldByIndex(field.Index)
		if !reflect.DeepEqual(value.Interface(), other.Interface()) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			names = append(names, name)
		}
	}
	return names
}
