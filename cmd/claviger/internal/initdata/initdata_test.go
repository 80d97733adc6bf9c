package initdata

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
)

const header = "version = '0.1.0'\nalgorithm = 'sha384'\n"

// annotationOf returns the annotation with this init data, as a member of a JSON object or a YAML mapping.
func annotationOf(initData string) string {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	fmt.Fprint(w, initData)
	w.Close()
	return fmt.Sprintf("%q: %q", annotationName, base64.StdEncoding.EncodeToString(packed.Bytes()))
}

func podWith(annotation string) string {
	return `{"kind":"Pod","metadata":{"annotations":{` + annotation + `}}}`
}

func TestManifestsAreParsed(t *testing.T) {
	t.Parallel()
	want := header + "# one"
	one, other := annotationOf(want), annotationOf(header+"# other")
	name, value, _ := strings.Cut(strings.ReplaceAll(one, `"`, ""), ": ")
	template := "template: {metadata: {annotations: {" + one + "}}}"
	aliases := "a0: &a0 [x, x]\n"
	for i := range 64 {
		aliases += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	for form, manifest := range map[string]string{
		"JSON with tabs":           strings.ReplaceAll(podWith(one), "{", "{\n\t"),
		"JSON with escapes":        strings.ReplaceAll(podWith(one+`,"note":"\ud83d\ude00 \"/\\"`), "/", `\/`),
		"the same pod twice":       `{"kind":"List","items":[` + podWith(one) + "," + podWith(one) + "]}",
		"beside other objects":     "kind: Service\n---\n---\n" + podWith(one) + "\n---\nkind: ConfigMap\ndata: {" + other + "}",
		"kubectl get":              "kind: Pod\nmetadata:\n  annotations:\n    " + one + "\n    kubectl.kubernetes.io/last-applied-configuration: |\n      " + podWith(other),
		"an old value in comments": "# " + other + "\n" + podWith(one) + " # " + other,
		"a block scalar":           "metadata:\n  annotations:\n    " + name + ": |\n      " + value[:20] + "\n      " + value[20:] + "\n",
		"a Deployment":             "kind: Deployment\nmetadata: {annotations: {" + other + "}}\nspec: {" + template + "}",
		"a CronJob":                "kind: CronJob\nspec: {jobTemplate: {spec: {" + template + "}}}",
		"an alias":                 "kind: Deployment\nmetadata: {annotations: &all {" + one + "}}\nspec: {template: {metadata: {annotations: {<<: *all}}}}",
		"a fragment":               one,
		"a cycle of aliases":       "loop: &loop [*loop]\n" + one,
		"doubling aliases":         aliases + one,
	} {
		if _, got, err := parseFile([]byte(manifest)); err != nil || string(got) != want {
			t.Errorf("%s: init data = %q, %v; want %q", form, got, err, want)
		}
	}
}

func TestUnclearManifestsAreRefused(t *testing.T) {
	t.Parallel()
	one, other := annotationOf(header+"# one"), annotationOf(header+"# other")
	for _, c := range []struct{ manifest, want string }{
		{`{"kind":"List","items":[` + podWith(one) + "," + podWith(other) + "]}", "several different"},
		{podWith(one) + "\n---\n" + podWith(other), "several different"},
		{podWith(one + "," + other), "several different"},
		{"kind: Deployment\nmetadata:\n  annotations:\n    " + one, "line 4: no pod gets"},
		{"kind: Pod\nmetadata:\n  labels:\n    " + one, "line 4: no pod gets"},
		{"kind: Pod\n# " + one, "no pod has that annotation"},
		{"metadata:\n\tannotations:\n\t\t" + one, "not valid YAML"},
		{one + "\ndeep: " + strings.Repeat("[", 20_000), "not valid YAML"},
	} {
		if _, _, err := parseFile([]byte(c.manifest)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.200s: got %v, want %q", c.manifest, err, c.want)
		}
	}
}

func TestDepthOfInitDataIsBounded(t *testing.T) {
	t.Parallel()
	const depth = maxNesting + 1
	tables := strings.Repeat("{a=", depth) + "1" + strings.Repeat("}", depth)
	deep := []string{
		"x = " + tables,
		"x = " + strings.Repeat("[", depth) + strings.Repeat("]", depth),
		strings.Repeat("a.", depth) + "a = 1",
		"[" + strings.Repeat(`"a".`, depth) + "a]",
	}
	// If the scan took one of these for the start of a string or comment, it would miss the tables.
	for _, text := range []string{`""`, `"\""`, `"\\"`, `'\'`, `"#"`, `"'"`, `"""a""""`, `'''a'''''`, `"""\""""`, `""""""`, "1 # '\n"} {
		deep = append(deep, "x = ["+text+", "+tables+"]")
	}
	for _, text := range deep {
		for _, file := range []string{header + text, podWith(annotationOf(header + text))} {
			if _, _, err := parseFile([]byte(file)); err == nil || !strings.Contains(err.Error(), "more than 100 tables") {
				t.Errorf("parse %.40s: got %v, want an error about the nesting limit", text, err)
			}
		}
	}
	inStrings := fmt.Sprintf("%s# %s\n[data]\na = '%[2]s'\nb = \"\\\"%[2]s\"\nc = '''\n'%[2]s'''\nd = \"\"\"\n\"%[2]s\"\"\"\n", header, tables)
	if _, _, err := parseFile([]byte(inStrings)); err != nil {
		t.Errorf("braces in strings and comments must not count as nesting: %v", err)
	}
}
