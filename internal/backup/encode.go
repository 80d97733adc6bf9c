package backup

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
)

// Encode writes the manifest as JSON, with one line for each entry of its lists. It encodes one entry at a time, so the
// whole text is never in memory.
func (m *Manifest) Encode(w io.Writer) error { return m.encode(w, "\n") }

// encode writes the same bytes as json.Marshal, except that it inserts separator before each entry of a list and at the
// end. Signatures cover the encoding with an empty separator.
func (m *Manifest) encode(w io.Writer, separator string) error {
	// The three long lists are adjacent fields. json.Marshal encodes the fields before them and the fields after them.
	leading := *m
	leading.Stores = nil
	leading.Files = nil
	leading.Left = nil
	leading.Keys = nil
	leading.Signature = nil
	leading.AppKeys = nil
	trailing := Manifest{Keys: m.Keys, Signature: m.Signature, AppKeys: m.AppKeys}
	front, errFront := json.Marshal(&leading)
	back, errBack := json.Marshal(&trailing)
	if err := errors.Join(errFront, errBack); err != nil {
		return err
	}

	// Both encodings contain nullStores, which marks the position of the lists.
	const nullStores = `"stores":null`
	front, ok := bytes.CutSuffix(front, []byte(nullStores+"}"))
	if !ok {
		return errors.New("backup: encode does not know a member of the manifest")
	}
	_, back, _ = bytes.Cut(back, []byte(nullStores))

	out := bufio.NewWriter(w) // Flush returns the first write error
	_, _ = out.Write(front)
	var err error
	if m.Stores == nil {
		_, _ = out.WriteString(nullStores)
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

// encodeList writes key, which includes its JSON punctuation, followed by list as a JSON array.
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

// encodedSize returns how many bytes encode writes.
func (m *Manifest) encodedSize(separator string) (int, error) {
	var n byteCounter
	err := m.encode(&n, separator)
	return int(n), err
}

// byteCounter is a writer that only counts its input.
type byteCounter int

func (c *byteCounter) Write(p []byte) (int, error) {
	*c += byteCounter(len(p))
	return len(p), nil
}
