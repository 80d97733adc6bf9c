package meter

// Rewrite validates and instruments a build of the JavaScript engine. It returns ErrModule for anything that it does
// not fully understand. The resulting module can call the added imports through its table, so use [RewriteForeign] for
// untrusted code.
func Rewrite(wasm []byte) (*Result, error) {
	if _, err := parseAndValidate(wasm); err != nil {
		return nil, err
	}
	return RewriteCorrected(wasm, nil)
}
