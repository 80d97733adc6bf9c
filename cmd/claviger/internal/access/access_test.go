package access

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// parseDocument reads the fields of a document in YAML's flow style. A text that begins with a brace is the list of builds.
func parseDocument(t *testing.T, text string) *govern.Document {
	t.Helper()
	if strings.HasPrefix(text, "{") {
		text = "allow: [" + text + "]"
	}
	var d govern.Document
	if err := yaml.Unmarshal([]byte("{"+text+"}"), &d); err != nil {
		t.Fatalf("parse %s: %v", text, err)
	}
	return &d
}

// effectOf says what the document next does to a policy that has changed from first to inForce.
func effectOf(first, inForce, next Rights) string {
	gained := next.Beyond(inForce)
	for _, removal := range TakenAway(first, inForce) {
		if slices.ContainsFunc(gained, func(r Right) bool { return r.BringsBack(removal.Right, inForce) }) {
			return "brings back"
		}
	}
	switch {
	case slices.ContainsFunc(gained, func(r Right) bool { return len(r.Weakens(inForce)) > 0 }):
		return "weakens"
	case len(gained) > 0:
		return "grants"
	case len(TakenAway(inForce, next)) > 0:
		return "takes away"
	}
	return "nothing"
}

func TestEffects(t *testing.T) {
	td := func(firmware, image, rest string) string {
		return "{tdx: {mrtd: " + firmware + ", rtmr2: " + image + "}, " + rest + "}"
	}
	tcb := func(fields string) string { return td("f", "a", "tcb: {"+fields+"}") }
	snp := func(fields string) string { return "{snp: {measurement: a, " + fields + "}}" }
	const patched = "tcb: {accept: [UpToDate]}"
	writer := governtest.New(1).Text()
	for name, c := range map[string]struct{ first, inForce, next, want string }{
		"a revoked build":             {td("f", "a", ""), td("f", "b", ""), td("f", "a", patched), "brings back"},
		"its image on new firmware":   {td("f", "a", ""), td("f", "b", ""), td("g", "a", ""), "brings back"},
		"it without RTMR0":            {"{tdx: {mrtd: f, rtmr0: m, rtmr2: a}}", "", td("f", "a", ""), "brings back"},
		"a new image":                 {td("f", "a", ""), td("f", "b", ""), td("f", "c", ""), "grants"},
		"a current image elsewhere":   {td("f", "a", ""), td("g", "a", ""), td("h", "a", ""), "grants"},
		"a removed firmware":          {td("f", "a", ""), td("g", "a", ""), td("f", "a", ""), "brings back"},
		"a lax entry on new firmware": {td("f", "a", ""), td("f", "a", patched), td("g", "a", ""), "brings back"},
		"a lax entry with an edit":    {td("f", "a", ""), td("f", "a", patched), tcb("max_age: P7D"), "brings back"},
		"a new lax entry":             {"", td("f", "a", patched), td("f", "b", ""), "weakens"},
		"a removed advisory":          {tcb("advisories: [x, w]"), tcb("advisories: [w]"), tcb("advisories: [x, z]"), "brings back"},
		"a new advisory":              {tcb("advisories: [x, w]"), tcb("advisories: [w]"), tcb("advisories: [w, z]"), "weakens"},
		"another order and spelling":  {"", tcb("accept: [a, b], max_age: P2W"), tcb("accept: [b, a], max_age: P14D"), "nothing"},
		"a shorter period":            {"", tcb("max_age: P1M"), tcb("max_age: P2W"), "takes away"},
		"older AMD firmware":          {"", snp("min_tcb: [genoa-snp23]"), snp("min_tcb: [genoa-snp9]"), "weakens"},
		"another mitigation":          {"", snp("min_tcb: [genoa-mit1]"), snp("min_tcb: [genoa-mit2]"), "weakens"},
		"without Milan":               {"", snp("min_tcb: [milan-snp9]"), snp("processors: [genoa]"), "takes away"},
		"a signer as well":            {"", snp(""), snp("id_key: k"), "grants"},
		"another VMPL":                {"", snp(""), snp("vmpl: 1"), "grants"},
		"a renamed writer":            {"writers: [" + writer + "]", "", "writers: [" + writer + " new]", "brings back"},
		"a removed key name":          {"keys: [{name: a}, {name: b}]", "keys: [{name: a}]", "keys: [{name: b}, {name: c}]", "brings back"},
		"a new key name":              {"", "keys: [{name: a}]", "keys: [{name: a}, {name: c}]", "grants"},
		"a removed domain":            {"certificates: {dns: [a, b]}", "certificates: {dns: [a]}", "certificates: {dns: [b, c]}", "brings back"},
		"a lower threshold":           {"approvers: {threshold: 1}", "approvers: {threshold: 3}", "approvers: {threshold: 2}", "brings back"},
	} {
		got := effectOf(Of(parseDocument(t, c.first)), Of(parseDocument(t, c.inForce)), Of(parseDocument(t, c.next)))
		if got != c.want {
			t.Errorf("%s: the effect is %q, want %q", name, got, c.want)
		}
	}
}

func TestRespellingRevokesNothing(t *testing.T) {
	key := governtest.New(1).Text()
	old := parseDocument(t, "allow: [{sgx: {enclave: a}, tcb: {accept: [a, b], max_age: P2W}}], writers: ["+key+"]")
	d := parseDocument(t, "allow: [{sgx: {enclave: a}, tcb: {accept: [b, a], max_age: P14D}}], writers: ["+key+"]")
	if !SameDocument(old, d) {
		t.Error("the order of a list or the spelling of a period counts as a change")
	}
	d.Writers[0] += " laptop"
	if lines := Differences(old, d); len(lines) != 1 || !strings.HasPrefix(lines[0], "renames") {
		t.Errorf("a new comment is described as %q, want only a renaming", lines)
	}
}

// TestEveryFieldChangesTheRights keeps a new field of a document from escaping the comparison.
func TestEveryFieldChangesTheRights(t *testing.T) {
	permitNothing := []string{".Policy", ".Allow.Name", ".Allow.TDX.FirmwareOnly", ".Allow.SNP.FirmwareOnly", ".Allow.SNP.KernelHashes"}
	var d govern.Document
	fields := 0
	visitFields(reflect.ValueOf(&d).Elem(), "", func(path string, field reflect.Value) {
		fields++
		before, text := Of(&d), canonicalDocument(d)
		setExample(t, path, field)
		if Of(&d).Equal(before) != slices.Contains(permitNothing, path) {
			t.Errorf("%s: want it either to change the rights, or to be listed in permitNothing", path)
		}
		if canonicalDocument(d) == text {
			t.Errorf("SameDocument ignores %s", path)
		}
	})
	if fields < 50 {
		t.Errorf("only %d fields were tried", fields)
	}
}

// visitFields creates the path to each plain field in turn, and clears it afterwards.
func visitFields(v reflect.Value, path string, visit func(string, reflect.Value)) {
	defer v.SetZero()
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		visitFields(v.Elem(), path, visit)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		visitFields(v.Index(0), path, visit)
	case reflect.Struct:
		for i := range v.NumField() {
			visitFields(v.Field(i), path+"."+v.Type().Field(i).Name, visit)
		}
	default:
		visit(path, v)
	}
}

func setExample(t *testing.T, path string, field reflect.Value) {
	examples := map[string]string{".Freshness": govern.FreshKey, ".Certificates.Lifetime": "90m"}
	switch {
	case field.Kind() == reflect.String:
		field.SetString(cmp.Or(examples[path], "genoa-snp1"))
	case field.Kind() == reflect.Bool:
		field.SetBool(true)
	case field.CanUint():
		field.SetUint(2)
	case field.Type() == reflect.TypeFor[govern.PCRs]():
		field.Set(reflect.ValueOf(govern.PCRs{4: "aa"}))
	default:
		t.Fatalf("%s: add an example of the type %s", path, field.Type())
	}
}
