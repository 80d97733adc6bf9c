package manpage

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
)

// page is a man page in roff. Its methods take plain text, and escape it.
type page struct{ bytes.Buffer }

// item is an entry in a list of commands or flags.
type item struct{ term, text string }

// header begins the page, without a date. It turns off hyphenation and justification, which would distort flags and commands.
func (p *page) header(title, source string) {
	fmt.Fprintf(p, ".TH \"%s\" 1 \"\" \"%s\" \"Claviger Manual\"\n.nh\n.ad l\n", escape(title), escape(source))
}

func (p *page) section(title string) { fmt.Fprintf(p, ".SH \"%s\"\n", escape(title)) }

// text writes one line. In roff, a line that begins with a dot is a formatting command, so such a line gets a zero-width
// character in front.
func (p *page) text(line string) {
	if strings.HasPrefix(line, ".") {
		p.WriteString(`\&`)
	}
	p.WriteString(escape(line) + "\n")
}

// paragraphs writes a help text. Indented lines are commands or tables, and keep their layout.
func (p *page) paragraphs(text string) {
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		switch {
		case strings.TrimSpace(line) == "":
			p.WriteString(".PP\n")
		case strings.HasPrefix(line, " "):
			p.WriteString(".nf\n")
			p.text(line)
			p.WriteString(".fi\n")
		default:
			p.text(line)
		}
	}
}

// list writes a section with the items, or nothing if there are none.
func (p *page) list(title string, items []item) {
	if len(items) == 0 {
		return
	}
	p.section(title)
	for _, it := range items {
		fmt.Fprintf(p, ".TP\n\\fB%s\\fR\n", escape(it.term))
		p.text(it.text)
	}
}

// glyphs are the ASCII characters that roff would interpret, or replace with typographic ones that a shell does not accept.
var glyphs = map[rune]string{'\\': `\e`, '-': `\-`, '\'': `\(aq`, '"': `\(dq`, '`': `\(ga`, '^': `\(ha`, '~': `\(ti`}

// maxWord is how many characters fit on an indented line of an 80-column terminal. A longer word, such as a hash, may be broken.
const maxWord = 60

// escape returns roff that prints the text on one line. The result is ASCII, so it does not depend on the reader's locale.
func escape(text string) string {
	var b strings.Builder
	wordLength := 0
	for _, r := range text {
		wordLength++
		if r == ' ' {
			wordLength = 0
		} else if wordLength%maxWord == 0 {
			b.WriteString(`\:`) // allows a line break here
		}
		switch {
		case glyphs[r] != "":
			b.WriteString(glyphs[r])
		case unicode.IsControl(r):
			b.WriteByte(' ')
		case r > unicode.MaxASCII:
			fmt.Fprintf(&b, `\[u%04X]`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}
