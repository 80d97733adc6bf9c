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

// fnSchedule is an entry of the list "schedules" in project.yaml. It describes a call that the runtime makes periodically.
type fnSchedule struct {
	Every string      `yaml:"every"` // an interval, such as 15m
	Cron  string      `yaml:"cron"`  // instead of Every: minute, hour, day of month, month and day of week, in UTC
	Call  string      `yaml:"call"`
	With  fnArguments `yaml:"with"`
}

func (s *fnSchedule) parse(where string) (out client.Schedule, err error) {
	out = client.Schedule{Cron: strings.Join(strings.Fields(s.Cron), " "), Function: s.Call, Args: json.RawMessage(s.With)}
	if s.Every != "" {
		out.Every, err = time.ParseDuration(strings.ReplaceAll(s.Every, " ", ""))
		if err != nil || out.Every <= 0 {
			return out, cli.Usagef("%s: every: %.40q is not a valid interval: use the form 15m or 24h", where, s.Every)
		}
	}
	return out, nil
}

// fnArguments is a YAML list of arguments, converted to JSON. A scalar that is not a JSON number, a boolean or null
// becomes a string, exactly as it is written.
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

// writeJSON writes the YAML node n to out as JSON.
func writeJSON(out *bytes.Buffer, n *yaml.Node) error {
	switch n.Kind {
	case yaml.SequenceNode, yaml.MappingNode:
		return writeCollection(out, n)
	case yaml.ScalarNode:
		return writeScalar(out, n)
	}
	return fmt.Errorf("line %d: with: not a JSON value", n.Line)
}

// writeScalar writes a YAML scalar as JSON. Only an unquoted scalar can become null, a boolean or a number.
func writeScalar(out *bytes.Buffer, n *yaml.Node) error {
	const stringStyles = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle
	if n.Style&stringStyles == 0 {
		switch n.Value { // the spellings that YAML 1.2 has in addition to those of JSON
		case "", "~", "Null", "NULL":
			out.WriteString("null")
			return nil
		case "True", "TRUE", "False", "FALSE":
			out.WriteString(strings.ToLower(n.Value))
			return nil
		}
		if n.Value[0] != '"' && json.Valid([]byte(n.Value)) { // the empty value is handled above
			out.WriteString(n.Value)
			return nil
		}
	}
	text, err := plainJSON(n.Value)
	out.Write(text)
	return err
}

// writeCollection writes a YAML sequence as a JSON array, or a YAML mapping as a JSON object.
func writeCollection(out *bytes.Buffer, n *yaml.Node) error {
	isObject := n.Kind == yaml.MappingNode
	var opening, closing byte = '[', ']'
	if isObject {
		opening, closing = '{', '}'
	}

	out.WriteByte(opening)
	for i, part := range n.Content {
		isKey := isObject && i%2 == 0 // the content of a mapping alternates between keys and values
		if isObject && !isKey {
			out.WriteByte(':')
		} else if i > 0 {
			out.WriteByte(',')
		}
		if isKey {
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
	out.WriteByte(closing)
	return nil
}

// plainJSON encodes text as a JSON string, without escaping HTML characters such as < and >.
func plainJSON(text string) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	err := e.Encode(text)
	return bytes.TrimSpace(out.Bytes()), err
}
