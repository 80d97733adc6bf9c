package markdowntest

import (
	"slices"
	"testing"
)

const page = "Run:\n```sh\na\n```\nProse.\n```\nplain\n```\n1. In a list:\n   ```yaml\n   b:\n     c: 1\n   ```\n```sh\r\nd\n```\n"

func TestBlocksAreSelectedByLanguage(t *testing.T) {
	if got, want := Code(page), []string{"a\n", "plain\n", "b:\n  c: 1\n", "d\n"}; !slices.Equal(got, want) {
		t.Errorf("all blocks = %q, want %q", got, want)
	}
	if got, want := Script(page), "a\nd\n"; got != want {
		t.Errorf("script = %q, want %q", got, want)
	}
	if got, want := First(t, page, "sh"), "a\n"; got != want {
		t.Errorf("first sh block = %q, want %q", got, want)
	}
}

func TestOffsetsIncludeTheFences(t *testing.T) {
	blocks := Blocks(page)
	if got, want := page[blocks[0].End:blocks[1].Start], "\nProse.\n"; got != want {
		t.Errorf("text between the first two blocks = %q, want %q", got, want)
	}
}
