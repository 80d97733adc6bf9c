package clusterspec

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

const gitAttributesFile = ".gitattributes"

// gitAttributes are the lines of .gitattributes that make a cluster folder work in several clones. The first line stops git
// from converting line ends, because machines compare files by their hashes. The other lines name the files that two
// operators may change at the same time. These files have one record per line, so a merge can keep the lines of both sides.
var gitAttributes = []string{
	"* -text",
	"snapshot-hashes.txt merge=union",
	"settings-hashes.txt merge=union",
	"node-policy.json merge=union",
	"statement-*.json merge=union",
	"pending-approvals.json merge=union",
}

// WriteGitAttributes adds any missing lines to the .gitattributes of a cluster folder. It puts them first, so that the
// operators' own lines take precedence.
func WriteGitAttributes(dir string) error {
	old, err := manageapi.Folder(dir).Read(gitAttributesFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	present := strings.Split(strings.ReplaceAll(string(old), "\r\n", "\n"), "\n")
	var missing []byte
	for _, line := range gitAttributes {
		if !slices.Contains(present, line) {
			missing = append(missing, line+"\n"...)
		}
	}
	return Write(dir, gitAttributesFile, append(missing, old...))
}

// MergedVersions returns the JSON documents in a file that git may have merged. A merged file has the document of each side
// on a line of its own, and perhaps conflict markers. Any other text is returned as the only version, so that the caller's
// parser reports what is wrong with it.
func MergedVersions(text []byte) [][]byte {
	var versions [][]byte
	for line := range bytes.Lines(text) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 || isConflictMarker(line) {
			continue
		}
		if line[0] != '{' || !json.Valid(line) {
			return [][]byte{text}
		}
		versions = append(versions, line)
	}
	if len(versions) == 0 {
		return [][]byte{text}
	}
	return versions
}

func isConflictMarker(line []byte) bool {
	markers := []string{"<<<<<<<", "|||||||", "=======", ">>>>>>>"}
	return slices.ContainsFunc(markers, func(marker string) bool { return bytes.HasPrefix(line, []byte(marker)) })
}

// WriteMergeable replaces a file below dir with the JSON of content, on one line. See MergedVersions.
func WriteMergeable(dir, name string, content any) error {
	raw, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return Write(dir, name, append(raw, '\n'))
}

// MakeMergeable rewrites an indented JSON file below dir as WriteMergeable would have written it.
func MakeMergeable(dir, name string) error {
	raw, err := manageapi.Folder(dir).Read(name)
	if err != nil {
		return err
	}
	return WriteMergeable(dir, name, json.RawMessage(raw))
}
