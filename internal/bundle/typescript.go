package bundle

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// This file has a small TypeScript scanner that finds the private and protected members of classes; see private.go. It is not a
// parser. It tracks only brackets, literals and comments, and relies on esbuild having accepted the source.

// token is a TypeScript token, with only the details that are needed to find the members of classes.
type token struct {
	// text is the whole text of a word (an identifier, a keyword or a number), "=>" for an arrow, and "." for optional chaining. For
	// any other token, including a string, a template, a regular expression or a JSX element, it is only the first character.
	text           string
	at, end        int  // byte offsets in the source
	newline        bool // a line break precedes the token
	endsExpression bool // an expression can end with the token, so an operator or the next member follows
	pair           int  // for a bracket, the index of the matching bracket; otherwise 0
}

// mayBeginName reports whether the token may begin the name of a member.
func (t token) mayBeginName() bool { return isWordByte(t.text[0]) || oneOf(" [ ' \" ", t.text) }

// class describes the body of a class.
type class struct {
	end     int  // byte offset of its closing brace
	derived bool // the class extends another one
	members []member
}

// scope is a construct that the scanner has entered and not yet left.
type scope struct {
	kind    byte // the opening bracket, or one of the constants below
	open    int  // token index of the opening bracket, or 0 if the scope has none
	isBlock bool // braces around statements, or the parentheses of if, while, for or with; no expression ends at the closing bracket
	angles  int  // number of open angle brackets, in a class head or a JSX tag
	derived bool // for a class head or body: the class extends another one
}

// Kinds of scopes other than plain brackets.
const (
	inClassHead  = 'c' // between the keyword class and the opening brace
	inClassBody  = 'b'
	inTemplate   = '`'
	inJSXTag     = '<' // in the opening tag of a JSX element
	inJSXContent = '>' // between the tags of a JSX element
)

// scanner reads source code that esbuild has accepted.
type scanner struct {
	src     string
	jsx     bool    // the source may contain JSX
	at      int     // byte offset of the next input
	newline bool    // there was a line break since the last token
	tokens  []token // begins with an empty token, so that every real token has a predecessor
	classes []class
	scopes  []scope // a stack, with the top level of the file at the bottom
}

// These constants name the values of addToken's parameter endsExpression.
const (
	mayEndExpression    = true
	cannotEndExpression = false
)

// operatorKeywords are the words that an expression cannot end with. Like all word lists here, it has the form that oneOf expects.
const operatorKeywords = " return typeof case in of instanceof new delete void throw do else yield await extends "

// scanClasses finds the classes in a source. Call lostTrack to find out whether the result is reliable.
func scanClasses(src string, jsx bool) *scanner {
	s := &scanner{src: src, jsx: jsx, tokens: []token{{}}, scopes: []scope{{}}}
	for s.at < len(src) {
		s.scanNext()
	}
	return s
}

// lostTrack reports whether scopes are still open at the end of the source, which means that the scanner has misread it.
func (s *scanner) lostTrack() bool { return len(s.scopes) > 1 }

func (s *scanner) innerScope() *scope      { return &s.scopes[len(s.scopes)-1] }
func (s *scanner) pushScope(entered scope) { s.scopes = append(s.scopes, entered) }
func (s *scanner) popScope()               { s.scopes = s.scopes[:len(s.scopes)-1] }
func (s *scanner) lastToken() token        { return s.tokens[len(s.tokens)-1] }
func (s *scanner) remainingSource() string { return s.src[s.at:] }

// scanNext consumes the next piece of input, by the rules of the innermost scope.
func (s *scanner) scanNext() {
	switch s.innerScope().kind {
	case inTemplate:
		s.scanTemplate()
	case inJSXTag:
		s.scanJSXTag()
	case inJSXContent:
		s.scanJSXContent()
	default:
		s.scanCode()
	}
}

// scanCode consumes one token, comment or whitespace character of ordinary code.
func (s *scanner) scanCode() {
	rest := s.remainingSource()
	c := rest[0]
	switch {
	case c == '\n' || c == '\r':
		s.newline = true
		s.at++
	case c <= ' ': // a space or a control character
		s.at++
	case strings.HasPrefix(rest, "\u2028"), strings.HasPrefix(rest, "\u2029"), strings.HasPrefix(rest, "\ufeff"), strings.HasPrefix(rest, "\u00a0"):
		// Whitespace outside ASCII.
		_, n := utf8.DecodeRuneInString(rest)
		s.at += n
	case commentLength(rest) > 0:
		comment := rest[:commentLength(rest)]
		s.newline = s.newline || strings.Contains(comment, "\n")
		s.at += len(comment)
	case s.at == 0 && strings.HasPrefix(rest, "#!"):
		s.at += indexOrEnd(rest, "\n", 0)
	case c == '"' || c == '\'':
		s.addToken(stringLength(rest), mayEndExpression)
	case c == '`':
		s.addToken(1, cannotEndExpression)
		s.pushScope(scope{kind: inTemplate})
	case isWordByte(c):
		s.scanWord(wordLength(rest))
	case c == '/' && !s.lastToken().endsExpression: // after an expression, it would be a division
		s.addToken(regexpLength(rest), mayEndExpression)
	case s.jsx && c == '<' && !s.lastToken().endsExpression && startsJSXElement(rest):
		s.addToken(1, cannotEndExpression)
		s.pushScope(scope{kind: inJSXTag})
	default:
		s.scanPunctuation(rest)
	}
}

// indexOrEnd returns the index of the first occurrence of substr in text, searching from the index start. It returns
// len(text) if there is none.
func indexOrEnd(text, substr string, start int) int {
	if i := strings.Index(text[start:], substr); i >= 0 {
		return start + i
	}
	return len(text)
}

// commentLength returns the length of the comment that text begins with, or 0.
func commentLength(text string) int {
	switch {
	case strings.HasPrefix(text, "//"):
		return indexOrEnd(text, "\n", len("//"))
	case strings.HasPrefix(text, "/*"):
		return min(indexOrEnd(text, "*/", len("/*"))+len("*/"), len(text))
	}
	return 0
}

// stringLength returns the length of the string literal that text begins with, including its quotes.
func stringLength(text string) int {
	for i := 1; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++ // skip the escaped character
		case text[0]: // the closing quote
			return i + 1
		}
	}
	return len(text)
}

// regexpLength returns the length of the regular expression literal that text begins with, including its flags.
func regexpLength(text string) int {
	inCharClass := false
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '[' || c == ']':
			inCharClass = c == '['
		case c == '/' && !inCharClass:
			return i + 1 + wordLength(text[i+1:])
		}
	}
	return len(text)
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// isWordByte reports whether c can be part of an identifier, a keyword or a number. That includes # for private names, the
// backslash of Unicode escapes, and every byte outside ASCII.
func isWordByte(c byte) bool {
	switch c {
	case '_', '$', '#', '\\':
		return true
	}
	isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
	return isLetter || isDigit(c) || c >= utf8.RuneSelf
}

// wordLength returns the length of the name or number that text begins with. A name may contain escapes such as \u{61}.
func wordLength(text string) int {
	isNumber := text != "" && isDigit(text[0])
	i := 0
	for i < len(text) && (isWordByte(text[i]) || (isNumber && text[i] == '.')) {
		if strings.HasPrefix(text[i:], `\u{`) {
			i = indexOrEnd(text, "}", i)
		}
		i++
	}
	return min(i, len(text))
}

// addToken consumes the next length bytes as one token.
func (s *scanner) addToken(length int, endsExpression bool) {
	length = min(length, len(s.src)-s.at)
	text := s.src[s.at : s.at+length]
	if !isWordByte(text[0]) {
		text = text[:1]
	}
	s.tokens = append(s.tokens, token{text: text, at: s.at, end: s.at + length, newline: s.newline, endsExpression: endsExpression})
	s.at += length
	s.newline = false
}

// scanWord consumes an identifier, a keyword or a number, and notices the beginning of a class.
func (s *scanner) scanWord(length int) {
	isProperty := s.lastToken().text == "." // after a dot, a keyword is an ordinary name
	s.addToken(length, mayEndExpression)    // corrected below, once the word is known
	word := s.lastToken().text
	s.tokens[len(s.tokens)-1].endsExpression = isProperty || !oneOf(operatorKeywords, word)
	if isProperty {
		return
	}

	inner := s.innerScope()
	switch {
	case word == "class" && mayFollowClassKeyword(s.remainingSource()):
		s.pushScope(scope{kind: inClassHead})
	case word == "extends" && inner.kind == inClassHead && inner.angles == 0:
		inner.derived = true
	}
}

// mayFollowClassKeyword reports whether text can continue a class declaration: with a name, a body, type parameters or a comment.
// If it cannot, the word class before it was a property name.
func mayFollowClassKeyword(text string) bool {
	text = strings.TrimLeft(text, " \t\r\n")
	return text != "" && (isWordByte(text[0]) || strings.ContainsRune("{</", rune(text[0])))
}

// scanPunctuation consumes the bracket or operator that rest begins with.
func (s *scanner) scanPunctuation(rest string) {
	switch rest[0] {
	case '(', '[', '{':
		s.scanOpeningBracket(rest[0])
	case ')', ']', '}':
		s.scanClosingBracket()
	default:
		s.scanOperator(rest)
	}
}

func (s *scanner) scanOpeningBracket(c byte) {
	before := s.lastToken()
	inner := s.innerScope()
	// In a class head, a brace begins the body, unless it is inside type arguments or begins an object type.
	mayBeginBody := inner.kind == inClassHead && inner.angles == 0 && !oneOf(" extends implements , ", before.text)

	opened := scope{kind: c, open: len(s.tokens)}
	switch {
	case c == '(':
		// After a dot, these keywords are method names.
		opened.isBlock = oneOf(" if while for with ", before.text) && s.tokens[len(s.tokens)-2].text != "."
	case c == '{' && mayBeginBody:
		opened.kind = inClassBody
		opened.derived = inner.derived
		s.popScope() // the body replaces the class head
	case c == '{':
		opened.isBlock = oneOf(" ) ; { } => else do try finally ", before.text)
	}
	s.addToken(1, cannotEndExpression)
	s.pushScope(opened)
}

func (s *scanner) scanClosingBracket() {
	for s.innerScope().kind == inClassHead { // no body followed, so the word class did not begin a class after all
		s.popScope()
	}
	inner := *s.innerScope()
	s.addToken(1, !inner.isBlock)
	if len(s.scopes) > 1 { // never leave the top level
		s.closeScope(inner)
	}
}

// scanOperator consumes an operator. Only ++, --, => and ?. matter as a whole, so others are consumed one character at a time.
func (s *scanner) scanOperator(rest string) {
	isIncDec := strings.HasPrefix(rest, "++") || strings.HasPrefix(rest, "--")
	isArrow := strings.HasPrefix(rest, "=>")
	isOptionalChain := strings.HasPrefix(rest, "?.")
	isNonNullAssertion := rest[0] == '!' && s.lastToken().endsExpression && !strings.HasPrefix(rest, "!=")

	if inner := s.innerScope(); inner.kind == inClassHead {
		switch rest[0] {
		case '<':
			inner.angles++
		case '>':
			inner.angles--
		}
	}

	length := 1
	if isIncDec || isArrow || isOptionalChain {
		length = 2
	}
	s.addToken(length, isIncDec || isNonNullAssertion)
	switch {
	case isOptionalChain:
		s.tokens[len(s.tokens)-1].text = "."
	case isArrow:
		s.tokens[len(s.tokens)-1].text = "=>"
	}
}

// closeScope leaves the innermost scope, closed, whose closing bracket is the last token. For a class body, it records the class.
func (s *scanner) closeScope(closed scope) {
	s.popScope()
	end := len(s.tokens) - 1
	if closed.open > 0 {
		s.tokens[closed.open].pair = end
		s.tokens[end].pair = closed.open
	}
	if closed.kind == inClassBody {
		s.classes = append(s.classes, class{end: s.tokens[end].at, derived: closed.derived, members: s.findMembers(closed.open, end)})
	}
}

// openEmbeddedExpression consumes the brace that begins an expression inside a template or JSX.
func (s *scanner) openEmbeddedExpression() {
	s.pushScope(scope{kind: '{', open: len(s.tokens)})
	s.addToken(1, cannotEndExpression)
}

// scanTemplate consumes a template literal up to its end, or up to the next embedded expression.
func (s *scanner) scanTemplate() {
	for rest := s.remainingSource(); rest != ""; rest = s.remainingSource() {
		switch {
		case rest[0] == '`':
			s.popScope()
			s.addToken(1, mayEndExpression)
			return
		case strings.HasPrefix(rest, "${"):
			s.at++ // skip the dollar sign
			s.openEmbeddedExpression()
			return
		case rest[0] == '\\':
			s.at++ // skip the backslash, so that the escaped character is skipped below
		}
		s.at = min(s.at+1, len(s.src))
	}
}

// startsJSXElement reports whether the < that text begins with opens a JSX element, as opposed to a list of type parameters.
func startsJSXElement(text string) bool {
	name := strings.TrimLeft(text[1:], " \t\r\n")
	length := 0
	for length < len(name) && (isWordByte(name[length]) || strings.IndexByte(".-:", name[length]) >= 0) {
		length++
	}
	after := strings.TrimLeft(name[length:], " \t\r\n")
	switch {
	case after == "" || after[0] == ',' || after[0] == '=' || strings.HasPrefix(after, "extends "): // type parameters, as in <T,>, <T = U> or <T extends U>
		return false
	case after[0] == '>': // <T> is an element only if a closing tag follows
		return strings.Contains(after, "</"+name[:length])
	}
	return true
}

// scanJSXTag consumes the next piece of an opening tag.
func (s *scanner) scanJSXTag() {
	rest := s.remainingSource()
	tag := s.innerScope()
	switch c := rest[0]; {
	case commentLength(rest) > 0:
		s.at += commentLength(rest)
	case strings.HasPrefix(rest, "/>"):
		s.popScope()
		s.addToken(len("/>"), mayEndExpression)
	case c == '<': // type arguments
		s.at++
		tag.angles++
	case strings.HasPrefix(rest, "=>"): // an arrow in the type arguments, whose > closes nothing
		s.at += 2
	case c == '>' && tag.angles > 0:
		s.at++
		tag.angles--
	case c == '>':
		s.at++
		tag.kind = inJSXContent
	case c == '"' || c == '\'': // an attribute value, which has no escapes
		closingQuote := indexOrEnd(rest, rest[:1], 1)
		s.at += min(closingQuote+1, len(rest))
	case c == '{':
		s.openEmbeddedExpression()
	default:
		s.at++
	}
}

// scanJSXContent consumes the next piece between the tags of an element.
func (s *scanner) scanJSXContent() {
	rest := s.remainingSource()
	switch {
	case strings.HasPrefix(rest, "</"):
		s.popScope()
		tagEnd := indexOrEnd(rest, ">", 0)
		s.addToken(min(tagEnd+1, len(rest)), mayEndExpression)
	case rest[0] == '<':
		s.at++
		s.pushScope(scope{kind: inJSXTag})
	case rest[0] == '{':
		s.openEmbeddedExpression()
	default:
		s.at++
	}
}

// member is a private or protected member of a class, or a public field. Public fields matter because a derived class can use one
// to make an inherited protected member public.
type member struct {
	name   string // as written in the source
	static bool
	hidden bool // private or protected
}

// modifiers are the tokens that may precede the name of a member.
const modifiers = " public private protected static readonly override abstract async declare accessor get set * "

// oneOf reports whether text is in list, whose items are each preceded and followed by a space.
func oneOf(list, text string) bool { return text != "" && strings.Contains(list, " "+text+" ") }

// findMembers returns the members that are declared between the bracket tokens at openIndex and closeIndex. These enclose a
// class body or, in a recursive call, the parameters of a constructor, which can declare members too.
//
// In a class, private and protected are reserved words. So if a name follows them, they are modifiers.
func (s *scanner) findMembers(openIndex, closeIndex int) (members []member) {
	var m member               // collects the modifiers of the current declaration
	inDeclarationHead := false // only decorators and modifiers precede the current token in its declaration
	afterPrefix := false       // the previous token ended a decorator or was a modifier
	for i := openIndex + 1; i < closeIndex; i++ {
		t := s.tokens[i]
		before := s.tokens[i-1]
		after := s.tokens[i+1]
		if !afterPrefix {
			inDeclarationHead = mayBeginDeclaration(before, t)
		}

		if t.text == "@" {
			i = s.decoratorEnd(i + 1)
			afterPrefix = true
			continue
		}
		if oneOf(modifiers, t.text) && before.text != "." && (after.mayBeginName() || after.text == "*") {
			m.static = m.static || t.text == "static"
			m.hidden = m.hidden || oneOf(" private protected ", t.text)
			inDeclarationHead = inDeclarationHead || t.text == "public"
			afterPrefix = true
			continue
		}
		afterPrefix = false

		isField := inDeclarationHead && t.mayBeginName() && (after.newline || oneOf(" = : ; ? ! } , ) ", after.text))
		if t.text != "constructor" && (m.hidden || isField) {
			nameEnd := max(t.end, s.tokens[t.pair].end) // a computed name extends to its closing bracket
			m.name = s.src[t.at:nameEnd]
			members = append(members, m)
		}
		m = member{}

		if t.text == "(" && strings.Trim(s.src[before.at:before.end], `'"`) == "constructor" {
			members = append(members, s.findMembers(i, t.pair)...)
		}
		i = max(i, t.pair) // skip everything in brackets
	}
	return members
}

// mayBeginDeclaration reports whether t can be the first token of a member's declaration, given the token before it.
func mayBeginDeclaration(before, t token) bool {
	if oneOf(" { ; } ", before.text) {
		return true
	}
	// Without a semicolon, a declaration ends at a line break after an expression or a type.
	return t.newline && (before.endsExpression || oneOf(" > void ", before.text))
}

// decoratorEnd returns the index of the last token of the decorator whose expression begins at index i. The expression is a dotted
// name with optional arguments, or is in parentheses.
func (s *scanner) decoratorEnd(i int) int {
	for s.tokens[i+1].text == "." { // skip the dot and the next part of the name
		i += 2
	}
	if s.tokens[i+1].text == "(" && s.tokens[i].pair == 0 { // arguments follow a name
		i++
	}
	return max(i, s.tokens[i].pair) // if token i is an opening bracket, the decorator ends at the matching one
}

// markerMethod returns the source text of a mark, which records a member's visibility at run time. A mark is an empty method that
// is never called, with a name such as "private x". If the member's name is not an identifier, the mark gets a computed name.
func (m member) markerMethod() string {
	word := "public "
	if m.hidden {
		word = "private "
	}
	name := `"` + word + m.name + `"`
	if c := m.name[0]; !isWordByte(c) || isDigit(c) {
		inner := m.name
		if c == '[' {
			inner = inner[1 : len(inner)-1]
		}
		name = `["` + word + `"+String(` + inner + ")]"
	}
	if m.static {
		name = "static " + name
	}
	return name + "(){}"
}

// mayCopyObject matches what may copy an object: spread syntax, or Object.assign.
var mayCopyObject = lazyregexp.New(`\.\.\.|\bassign\b`)

// exportsLiteral reports whether the default export is a function, a class, or an object literal that gets no members from other
// objects. Such an export exposes no private members of an instance.
func (s *scanner) exportsLiteral() bool {
	for i := 1; i+2 < len(s.tokens); i++ {
		isDefaultExport := s.tokens[i].text == "export" && s.tokens[i-1].text != "." && s.tokens[i+1].text == "default"
		if !isDefaultExport {
			continue
		}
		first := s.tokens[i+2]
		if first.text != "{" {
			return oneOf(" function class abstract async ", first.text)
		}

		literal := s.src[first.at:s.tokens[first.pair].end]
		if mayCopyObject.MatchString(literal) || strings.Contains(s.src, "__proto__") {
			return false
		}
		// The literal must be the whole exported expression.
		next := first.pair + 1
		return next == len(s.tokens) || s.tokens[next].newline || oneOf(" ; as satisfies ", s.tokens[next].text)
	}
	return false
}

// markedText returns the source with marks added at the end of its classes. It marks each private or protected member. In a
// derived class it also marks each public field that is listed in hiddenNames, because that field may make an inherited member
// public. If mayCopy is true, objects may be copied, and it also adds copiedMark.
func (s *scanner) markedText(hiddenNames map[string]bool, mayCopy bool) string {
	var out strings.Builder
	at := 0
	for _, c := range s.classes { // in the order of their ends
		var marks []string
		for _, m := range c.members {
			needsMark := m.hidden || (c.derived && hiddenNames[m.name])
			if mark := m.markerMethod(); needsMark && !slices.Contains(marks, mark) {
				marks = append(marks, mark)
			}
		}
		if mayCopy && slices.ContainsFunc(c.members, func(m member) bool { return m.hidden && !m.static }) {
			marks = append(marks, copiedMark)
		}
		if len(marks) > 0 {
			out.WriteString(s.src[at:c.end] + ";" + strings.Join(marks, ""))
			at = c.end
		}
	}
	return out.String() + s.src[at:]
}
