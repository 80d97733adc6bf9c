package fn

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fnSchedule is a call that the runtime makes by itself.
type fnSchedule struct {
	Every string      `yaml:"every"` // an interval, such as 15m; or
	Cron  string      `yaml:"cron"`  // minute, hour, day of month, month, day of week, in UTC
	Call  string      `yaml:"call"`
	With  fnArguments `yaml:"with"`
}

func (s *fnSchedule) parse(where string) (out client.Schedule, err error) {
	out = client.Schedule{Cron: strings.Join(strings.Fields(s.Cron), " "), Function: s.Call, Args: json.RawMessage(s.With)}
	if s.Every != "" {
		if out.Every, err = time.ParseDuration(strings.ReplaceAll(s.Every, " ", "")); err != nil || out.Every <= 0 {
			return out, cli.Usagef("%s: every: %.40q is not a valid interval: use the form 15m or 24h", where, s.Every)
		}
	}
	return out, nil
}

// fnArguments are a list in YAML, kept as JSON. What is no number, true, false or null in JSON is text, as it stands there.
type fnArguments json.RawMessage

// UnmarshalYAML implements yaml.Unmarshaler.
func (a *fnArguments) UnmarshalYAML(n *yaml.Node) error {
	if n.Kind != yaml.SequenceNode {
		return fmt.Errorf("line %d: with: want the list of arguments, as in [30, text]", n.Line)
	}
	var out bytes.Buffer
	if err := writeJSON(&out, n); err != nil {
		return err
	}
	*a = out.Bytes()
	return nil
}

func writeJSON(out *bytes.Buffer, n *yaml.Node) error {
	switch n.Kind {
	case yaml.SequenceNode, yaml.MappingNode:
		return writeList(out, n)
	case yaml.ScalarNode:
		if n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle|yaml.LiteralStyle|yaml.FoldedStyle) == 0 {
			switch n.Value { // all spellings of YAML 1.2
			case "", "~", "Null", "NULL":
				out.WriteString("null")
				return nil
			case "True", "TRUE", "False", "FALSE":
				out.WriteString(strings.ToLower(n.Value))
				return nil
			}
			if n.Value[0] != '"' && json.Valid([]byte(n.Value)) {
				out.WriteString(n.Value)
				return nil
			}
		}
		text, err := plainJSON(n.Value)
		out.Write(text)
		return err
	}
	return fmt.Errorf("line %d: with: not a JSON value", n.Line)
}

// writeList writes a list, or the pairs of an object.
func writeList(out *bytes.Buffer, n *yaml.Node) error {
	object := n.Kind == yaml.MappingNode
	out.WriteByte(map[bool]byte{false: '[', true: '{'}[object])
	for i, part := range n.Content {
		key := object && i%2 == 0
		if i > 0 {
			out.WriteByte(map[bool]byte{false: ',', true: ':'}[object && !key])
		}
		if key {
			text, err := plainJSON(part.Value)
			if err != nil {
				return err
			}
			out.Write(text)
			continue
		}
		if err := writeJSON(out, part); err != nil {
			return err
		}
	}
	out.WriteByte(map[bool]byte{false: ']', true: '}'}[object])
	return nil
}

// plainJSON is a text in JSON, < and > as they are.
func plainJSON(text string) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	err := e.Encode(text)
	return bytes.TrimSpace(out.Bytes()), err
}
