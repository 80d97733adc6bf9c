// Package markdowntest finds the code blocks of a Markdown page, for tests that run or check what the manual shows.
package markdowntest

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Block is a fenced code block.
type Block struct {
	Language   string // the word after the opening fence; may be empty
	Text       string // the lines between the fences, without the indentation that a block has in a list
	Start, End int    // byte offsets in the page, which include the fences
}

// BlockPattern is the regular expression of a block, for tests that look for blocks and phrases in one pass. Its two groups are the
// language and the text, which keeps its indentation.
const BlockPattern = "```([^`\n]*)\n((?s:.*?))(?m:^) *```"

var fencedBlock = regexp.MustCompile("(?m)^( *)" + BlockPattern)

// Blocks returns all blocks of a page, in order.
func Blocks(page string) (blocks []Block) {
	for _, at := range fencedBlock.FindAllStringSubmatchIndex(page, -1) {
		indentation := page[at[2]:at[3]]
		var text strings.Builder
		for line := range strings.Lines(page[at[6]:at[7]]) {
			text.WriteString(strings.TrimPrefix(line, indentation))
		}
		blocks = append(blocks, Block{Language: strings.TrimSpace(page[at[4]:at[5]]), Text: text.String(), Start: at[0], End: at[1]})
	}
	return blocks
}

// Code returns the texts of the blocks in any of the languages, or of all blocks if no language is given.
func Code(page string, languages ...string) (texts []string) {
	for _, block := range Blocks(page) {
		if len(languages) == 0 || slices.Contains(languages, block.Language) {
			texts = append(texts, block.Text)
		}
	}
	return texts
}

// First returns the text of the first block in a language. The test fails if there is none.
func First(t testing.TB, page, language string) string {
	t.Helper()
	texts := Code(page, language)
	if len(texts) == 0 {
		t.Fatalf("the page has no %s block", language)
	}
	return texts[0]
}

// Script returns all sh blocks of a page as one script.
func Script(page string) string { return strings.Join(Code(page, "sh"), "") }
