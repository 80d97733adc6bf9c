package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

const (
	// maxFile bounds a Compose file, a file of variables and the lock file.
	maxFile = 1 << 20
	// maxKeys bounds one mapping, because the YAML library compares each pair of its keys.
	maxKeys = 5000
	// projectName is fixed, so that neither the measurement nor a volume's name depends on the name of the user's folder.
	projectName = "claviger-project"
	// missingImage stands in for an image that was refused, so that the rest of the file can still be checked.
	missingImage = "missing.invalid/image"
)

func readText(file string) ([]byte, error) {
	raw, err := durable.Read(file, maxFile)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return text, nil
}

// readDocument parses a Compose file, and expands its anchors.
func readDocument(file string) (map[string]any, error) {
	text, err := readText(file)
	if err != nil {
		return nil, err
	}
	root, err := parseYAML(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if err := normalizeTags(root); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	var value any
	if err := root.Decode(&value); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if textSize(value) > 4*maxFile {
		return nil, fmt.Errorf("%s: its anchors expand to more than %d MiB", file, 4*maxFile>>20)
	}
	if asMapping(value) == nil {
		return nil, fmt.Errorf("%s has no services; put them below a line 'services:', indented with spaces", file)
	}
	return asMapping(value), nil
}

// textSize adds up the strings of a document. The YAML library bounds only the number of values that anchors expand to.
func textSize(value any) (size int64) {
	switch value := value.(type) {
	case string:
		return int64(len(value))
	case []any:
		for _, item := range value {
			size += textSize(item)
		}
	case map[string]any:
		for key, item := range value {
			size += int64(len(key)) + textSize(item)
		}
	}
	return size
}

// parseYAML returns the syntax tree of a file, if decoding it takes bounded time and memory.
func parseYAML(text []byte) (*yaml.Node, error) {
	var root yaml.Node
	if err := decodeYAML(text, &root); err != nil {
		return nil, err
	}
	if err := checkMappings(&root); err != nil {
		return nil, err
	}
	return &root, nil
}

// checkMappings stops at the first repeated key, because the YAML library would keep a message for each pair of them.
func checkMappings(node *yaml.Node) error {
	isMapping := node.Kind == yaml.MappingNode
	if isMapping && len(node.Content) > 2*maxKeys {
		return fmt.Errorf("line %d: a mapping has more than %d keys", node.Line, maxKeys)
	}
	lineOf := map[string]int{}
	for i, child := range node.Content {
		isKey := isMapping && i%2 == 0
		switch {
		case !isKey:
			if err := checkMappings(child); err != nil {
				return err
			}
		case child.Kind != yaml.ScalarNode:
			return fmt.Errorf("line %d: a key must be plain text", child.Line)
		case lineOf[child.Value] != 0:
			return fmt.Errorf("line %d: the key %q is already defined in line %d", child.Line, child.Value, lineOf[child.Value])
		default:
			lineOf[child.Value] = child.Line
		}
	}
	return nil
}

// decodeYAML decodes a file that has exactly one document.
func decodeYAML(text []byte, into any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	err := decoder.Decode(into)
	switch {
	case errors.Is(err, io.EOF):
		return errors.New("the file is empty")
	case err != nil && bytes.Contains(text, []byte("\n\t")):
		return fmt.Errorf("%w (YAML is indented with spaces, and this file has tabs)", err)
	case err != nil && bytes.ContainsRune(text, '\u00a0'):
		return fmt.Errorf("%w (this file has no-break spaces, as text from a web page often does)", err)
	case err != nil:
		return err
	}
	for {
		var more any
		err := decoder.Decode(&more)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil || more != nil {
			return errors.New("more text follows the first YAML document; check the indentation, and remove any line '---' in between")
		}
	}
}

// normalizeTags makes all keys and dates strings, and refuses all tags but !reset and !override on the value of a key.
func normalizeTags(node *yaml.Node) error {
	if node.Tag != "" && !strings.HasPrefix(node.Tag, "!!") {
		return fmt.Errorf("line %d: YAML tags are not supported, except !reset and !override after a key; put a value that begins with ! in quotes", node.Line)
	}
	for i, child := range node.Content {
		isValue := node.Kind == yaml.MappingNode && i%2 == 1
		if key := marker + child.Tag; isValue && (key == resetKey || key == overrideKey) {
			value := *child
			value.Tag = ""
			*child = yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{{Kind: yaml.ScalarNode, Value: key}, &value}}
		}
		if err := normalizeTags(child); err != nil {
			return err
		}
		isKey := node.Kind == yaml.MappingNode && i%2 == 0
		if (isKey && child.Tag != "!!merge") || child.Tag == "!!timestamp" {
			child.Tag = "!!str"
		}
	}
	return nil
}

// position is a place in the document.
type position struct {
	where     string // for messages, such as services.db.ports
	pattern   string // in keyTable, such as services.*.ports
	treatment treatment
}

func (p *Project) filterDocuments() []types.ConfigFile {
	var files []types.ConfigFile
	for _, d := range p.documents {
		files = append(files, types.ConfigFile{Filename: d.file, Config: p.filterDocument(d.content)})
	}
	return files
}

// filterDocument applies keyTable. The result has only supported keys, and no references to variables.
func (p *Project) filterDocument(document map[string]any) map[string]any {
	filtered := p.filterMapping(document, position{treatment: public})
	var extension struct {
		Public []string `yaml:"public"`
	}
	if err := loader.Transform(filtered["x-claviger"], &extension); err != nil {
		p.report.refuse("x-claviger", "expected a list of names, as in 'x-claviger: {public: [NAME]}'")
	}
	p.report.public = append(p.report.public, extension.Public...)
	return filtered
}

// filterValue returns false if it has refused the value.
func (p *Project) filterValue(value any, at position) (any, bool) {
	switch value := value.(type) {
	case map[string]any:
		if at.pattern == "services.*" {
			return p.filterService(value, at), true
		}
		return p.filterMapping(value, at), true
	case []any:
		items := []any{}
		for _, item := range value {
			if filtered, ok := p.filterValue(item, at); ok {
				items = append(items, filtered)
			}
		}
		return items, true
	case string:
		text, err := p.variables.substitute(p.replaceWorkingDir(value, at), at)
		if err != nil {
			p.report.refuse(at.where, "%v", err)
			return nil, false
		}
		// compose-go must still interpolate, because that step also converts strings to numbers and booleans.
		return strings.ReplaceAll(text, "$", "$$"), true
	}
	return value, true
}

var leadingWorkingDir = lazyregexp.New(`^\$(?:PWD|\{PWD(?::?-\.)?\})([/:]|$)`)

// replaceWorkingDir reads ${PWD}/conf as ./conf, so that the lock file does not depend on the place of the checkout.
func (p *Project) replaceWorkingDir(value string, at position) string {
	isSource := at.pattern == "services.*.volumes" || at.pattern == "services.*.volumes.source" || at.pattern == "configs.*.file"
	if !isSource || !leadingWorkingDir.MatchString(value) {
		return value
	}
	if dir, _ := p.variables.lookup("PWD"); p.relativeSource(dir) != "." {
		p.report.warn(at.where, "PWD stands for the Compose file's folder here, and not for the current directory")
	}
	return leadingWorkingDir.ReplaceAllString(value, ".$1")
}

func (p *Project) filterMapping(mapping map[string]any, parent position) map[string]any {
	result := map[string]any{}
	for _, key := range sortedKeys(mapping) {
		rule, pattern := findRule(parent.pattern, key)
		at := position{joinPath(parent.where, key), pattern, rule.treatment}
		switch rule.treatment {
		case refused:
			if rule.reason == notSupported || !asksForNothing(pattern, mapping[key]) {
				p.report.refuse(at.where, "%s", rule.reason)
			}
		case ignored:
			if rule.reason != "" && mapping[key] != false {
				p.report.warn(at.where, "ignored, because %s", rule.reason)
			}
		default:
			if parent.treatment == local {
				at.treatment = local
			}
			if filtered, ok := p.filterValue(mapping[key], at); ok {
				result[key] = filtered
			}
		}
	}
	return result
}

func (p *Project) filterService(service map[string]any, at position) map[string]any {
	name := strings.TrimPrefix(at.where, "services.")
	if !p.isEnabled(name) {
		// Its files of variables must still stay out of copied folders.
		disabled := map[string]any{"image": missingImage, "profiles": []any{"disabled"}}
		if files, _ := p.filterValue(service["env_file"], position{at.where + ".env_file", "services.*.env_file", local}); files != nil {
			disabled["env_file"] = files
		}
		return disabled
	}
	hasBuild := len(p.serviceValues(name, "build")) > 0
	hasImage := len(p.serviceValues(name, "image")) > 0
	switch {
	case hasBuild && hasImage:
		p.report.warn(at.where+".build", "ignored, because the guest runs the image from the registry; push it after each change, and pass --update")
	case hasBuild:
		p.report.refuse(at.where+".build", "Claviger does not build container images; push the image to a registry, and name it with 'image:'")
	case !hasImage:
		p.report.refuse(at.where, "it has no image; name one with 'image:'")
	}
	filtered := p.filterMapping(service, at)
	imageIsElsewhere := hasImage && service["image"] == nil
	if filtered["image"] == nil && !imageIsElsewhere {
		filtered["image"] = missingImage
	}
	for _, key := range []string{"entrypoint", "command"} {
		if line, isString := filtered[key].(string); isString {
			p.variables.reviewCommandLine(strings.ReplaceAll(line, "$$", "$"), joinPath(at.where, key))
		}
	}
	if mode := filtered["network_mode"]; mode == "bridge" || mode == "default" {
		p.report.warn(at.where+".network_mode", "the service joins the project's default network, because a guest has no other bridge")
		delete(filtered, "network_mode")
	}
	return filtered
}
