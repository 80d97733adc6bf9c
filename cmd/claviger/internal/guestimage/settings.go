package guestimage

import (
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/deploy"
	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	settingsFile    = "image.conf"
	maxSettingsSize = 64 << 10 // bytes
)

// settings is the content of an image.conf. For each name it has the words of each line.
type settings map[string][][]string

// settingRule is a row of deploy/image/settings.
type settingRule struct {
	single   bool
	word     *regexp.Regexp
	expected string
}

var (
	lineEnd     = lazyregexp.New(`\r\n?|\n`)
	settingLine = lazyregexp.New(`^([a-z_]+)\s*=\s*(.+)$`)
)

func readSettingRules() (map[string]settingRule, error) {
	table, err := fs.ReadFile(deploy.GuestRecipe(), "image/settings")
	if err != nil {
		return nil, err
	}
	rules := map[string]settingRule{}
	for line := range strings.Lines(string(table)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Fields(line)
		for name := range strings.SplitSeq(columns[0], "|") {
			rules[name] = settingRule{
				single:   columns[1] == "one",
				word:     regexp.MustCompile("^(" + columns[2] + ")$"),
				expected: strings.Join(columns[3:], " "),
			}
		}
	}
	return rules, nil
}

func readSettings(s *cli.Streams, file string) (settings, error) {
	text, err := s.ReadText(file, maxSettingsSize)
	if err != nil {
		return nil, err
	}
	rules, err := readSettingRules()
	if err != nil {
		return nil, err
	}
	c := settings{}
	for i, line := range lineEnd.Split(string(text), -1) {
		if err := c.addLine(rules, line); err != nil {
			return nil, cli.Usagef("%s:%d: %w", file, i+1, err)
		}
	}
	return c, nil
}

func (c settings) addLine(rules map[string]settingRule, line string) error {
	line, _, _ = strings.Cut(line, "#")
	line = strings.TrimSpace(line)
	if line == "" {
		return nil
	}
	match := settingLine.FindStringSubmatch(line)
	if match == nil {
		return fmt.Errorf("expected 'setting = value', found %.80q", line)
	}
	name := match[1]
	rule, known := rules[name]
	if !known {
		return fmt.Errorf("unknown setting %.40q; the settings are %s", name, strings.Join(slices.Sorted(maps.Keys(rules)), ", "))
	}
	words := strings.Fields(match[2])
	for _, word := range words {
		if !rule.word.MatchString(word) {
			return fmt.Errorf("%s takes %s, not %.80q", name, rule.expected, word)
		}
	}
	c[name] = append(c[name], words)
	if rule.single && len(c.words(name)) > 1 {
		return fmt.Errorf("%s takes only one value", name)
	}
	return nil
}

// words returns the words of all lines of a setting.
func (c settings) words(name string) []string { return slices.Concat(c[name]...) }

// String returns the settings as an image.conf without comments.
func (c settings) String() string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(c)) {
		for _, words := range c[name] {
			fmt.Fprintf(&text, "%s = %s\n", name, strings.Join(words, " "))
		}
	}
	return text.String()
}
