package backup

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
)

// Encode writes the manifest as JSON, with one line for each entry of its lists. It keeps one entry in memory at a time.
func (m *Manifest) Encode(w io.Writer) error { return m.encode(w, "\n") }

// encode writes what json.Marshal returns, with a separator before each entry of a list. Signatures are over the form without one.
func (m *Manifest) encode(w io.Writer, separator string) error {
	head := *m
	head.Stores, head.Files, head.Left, head.Keys, head.Signature, head.AppKeys = nil, nil, nil, nil, nil, nil
	front, errFront := json.Marshal(&head)
	back, errBack := json.Marshal(&Manifest{Keys: m.Keys, Signature: m.Signature, AppKeys: m.AppKeys})
	if err := errors.Join(errFront, errBack); err != nil {
		return err
	}
	const stores = `"stores":null`
	front, ok := bytes.CutSuffix(front, []byte(stores+"}"))
	if !ok {
		return errors.New("backup: encode does not know a member of the manifest")
	}
	_, back, _ = bytes.Cut(back, []byte(stores))
	out := bufio.NewWriter(w) // keeps its first error for Flush
	_, _ = out.Write(front)
	var err error
	if m.Stores == nil {
		_, _ = out.WriteString(stores)
	} else {
		err = encodeList(out, `"stores":`, m.Stores, separator)
	}
	if len(m.Files) > 0 {
		err = errors.Join(err, encodeList(out, `,"files":`, m.Files, separator))
	}
	if len(m.Left) > 0 {
		err = errors.Join(err, encodeList(out, `,"left_out":`, m.Left, separator))
	}
	_, _ = out.Write(back)
	_, _ = out.WriteString(separator)
	return errors.Join(err, out.Flush())
}

func encodeList[T any](out *bufio.Writer, key string, list []T, separator string) error {
	_, _ = out.WriteString(key + "[")
	var entry bytes.Buffer
	encoder := json.NewEncoder(&entry)
	for i := range list {
		entry.Reset()
		if err := encoder.Encode(&list[i]); err != nil {
			return err
		}
		if i > 0 {
			_ = out.WriteByte(',')
		}
		_, _ = out.WriteString(separator)
		_, _ = out.Write(bytes.TrimSuffix(entry.Bytes(), []byte("\n")))
	}
	return out.WriteByte(']')
}

// size returns how many bytes encode writes.
func (m *Manifest) size(separator string) (int, error) {
	var n counter
	err := m.encode(&n, separator)
	return int(n), err
}

type counter int

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}
