package initdata

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

const annotationName = "io.katacontainers.config.hypervisor.cc_init_data"

var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// position says where in a manifest a YAML node is, and so whether an annotation in it would reach a pod.
type position int

const (
	elsewhere      position = iota // any other place, where the annotation has no effect
	podAnnotations                 // the annotations of a pod or a pod template, or a fragment that belongs to no object
	notForPods                     // the metadata of an object that is not a pod, and everything in it
)

// annotationSearch collects the values of the annotation in a manifest.
type annotationSearch struct {
	values    map[string]bool
	misplaced int            // the line of an annotation that reaches no pod, or 0
	visited   map[visit]bool // needed because aliases can repeat a node exponentially often, or form a cycle
}

type visit struct {
	node *yaml.Node
	at   position
}

// findAnnotation returns the init data annotation of the pods in a manifest, which is JSON or any number of YAML documents.
func findAnnotation(manifest []byte) (string, error) {
	if json.Valid(manifest) {
		manifest = jsonString.ReplaceAllFunc(manifest, quoteForYAML)
	}
	search := annotationSearch{values: map[string]bool{}, visited: map[visit]bool{}}
	decoder := yaml.NewDecoder(bytes.NewReader(manifest))
	for {
		var root yaml.Node
		err := decoder.Decode(&root)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return "", fmt.Errorf("the manifest is not valid YAML or JSON: %w; look there for a tab, a non-breaking space or an unrendered template", err)
		}
		search.searchNode(&root, podAnnotations) // a file may be just a fragment with the annotation
	}
	values := slices.Collect(maps.Keys(search.values))
	switch {
	case len(values) == 1:
		return values[0], nil
	case len(values) > 1:
		return "", errors.New("the manifest has several different cc_init_data annotations; put each pod in its own file")
	case search.misplaced > 0:
		return "", fmt.Errorf("line %d: no pod gets this cc_init_data annotation; it must be in metadata.annotations of an object whose kind is exactly Pod, "+
			"or of the pod template in spec.template", search.misplaced)
	}
	return "", errors.New("the manifest mentions cc_init_data, but no pod has that annotation; add it to metadata.annotations of the pod")
}

// quoteForYAML rewrites a JSON string, because the YAML library rejects escaped slashes and surrogate pairs.
func quoteForYAML(literal []byte) []byte {
	var text string
	if err := json.Unmarshal(literal, &text); err != nil {
		return literal
	}
	return strconv.AppendQuote(nil, text)
}

func (s *annotationSearch) searchNode(node *yaml.Node, at position) {
	node = resolveAlias(node)
	if len(node.Content) == 0 || s.visited[visit{node, at}] {
		return
	}
	s.visited[visit{node, at}] = true
	if node.Kind != yaml.MappingNode {
		for _, child := range node.Content {
			s.searchNode(child, at)
		}
		return
	}
	isOtherObject := hasOtherKindThanPod(node)
	// The Content of a mapping alternates between keys and values.
	for pair := range slices.Chunk(node.Content, 2) {
		key := pair[0]
		value := resolveAlias(pair[1])
		switch {
		case key.Value == annotationName && at == podAnnotations:
			s.values[strings.TrimSpace(value.Value)] = true
		case key.Value == annotationName:
			s.misplaced = key.Line
		case key.Value == "<<": // YAML's merge key, whose value is merged into this mapping
			s.searchNode(value, at)
		case at == notForPods, key.Value == "metadata" && isOtherObject:
			s.searchNode(value, notForPods)
		case key.Value == "annotations", key.Value == "podAnnotations": // Helm values files usually use podAnnotations
			s.searchNode(value, podAnnotations)
		default:
			s.searchNode(value, elsewhere)
		}
	}
}

func resolveAlias(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// hasOtherKindThanPod reports whether a mapping has a "kind" other than Pod. It is false for a pod template, which has no kind.
func hasOtherKindThanPod(mapping *yaml.Node) bool {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if pair[0].Value == "kind" {
			return resolveAlias(pair[1]).Value != "Pod"
		}
	}
	return false
}
