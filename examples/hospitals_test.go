package examples

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"math"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pack"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// deployHospitals deploys main.py for callers with these names, and made_up.py as a second project.
func deployHospitals(t *testing.T, names ...string) (callers map[string]*project, madeUp *project) {
	t.Helper()
	hash := python.HashOf(pythontest.Archive(t))
	files, _, err := pack.Sources("hospitals")
	failOnError(t, err)
	root, err := secret.New([]byte(strings.Repeat("k", 32)))
	failOnError(t, err)
	host, err := functions.New(t.Context(), functions.Config{
		Keys: fakeKeys{root}, Runtime: runtime, Runner: functions.NewRunner(startEngine(t)), Files: persisttest.NewFiles(),
		NoFreshnessUnsafe: true, OpenToAnyOwner: true, Python: []string{pythontest.Folder(t)},
	})
	failOnError(t, err)
	t.Cleanup(func() { _ = host.Close() })
	server := httptest.NewServer(host.Handler())
	t.Cleanup(server.Close)
	public, owner, err := ed25519.GenerateKey(nil)
	failOnError(t, err)
	deploy := func(entry string, settings client.Settings) client.Target {
		code := (&python.Bundle{Interpreter: hash, Entry: entry, Files: files}).Encode()
		id, err := client.ProjectIDOf(public, entry)
		failOnError(t, err)
		c := &client.Client{Endpoint: server.URL, Target: client.Target{RuntimeKey: host.PublicKey(), Runtime: runtime, Project: id, Code: client.HashCode(code)}}
		_, err = c.DeployWith(t.Context(), owner, entry, code, 1, settings)
		failOnError(t, err)
		return c.Target
	}
	as := func(to client.Target, key []byte) *project {
		to.Key = key
		to.NoFreshnessUnsafe = true
		return &project{t, &client.Project{Client: &client.Client{Endpoint: server.URL, Target: to}}}
	}
	keyOf := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, client.CallerKeySize) }
	settings := client.Settings{Data: client.DataSealed}
	for i, name := range names {
		settings.Callers = append(settings.Callers, client.Caller{Name: name, Key: client.HashCallerKey(keyOf(i))})
	}
	study := deploy("main.py", settings)
	callers = map[string]*project{}
	for i, name := range names {
		callers[name] = as(study, keyOf(i))
	}
	return callers, as(deploy("made_up.py", client.Settings{}), nil)
}

func TestHospitals(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	as, madeUp := deployHospitals(t, "north", "south", "west", "insurer")
	north, south, west := as["north"], as["south"], as["west"]
	records := func(hospital string, n int) json.RawMessage {
		return mustCall[json.RawMessage](madeUp, "records", hospital, n)
	}

	north.wantException("3 to 10 hospitals", "begin", []string{"north", "south", "south"})
	study := mustCall[string](north, "begin", []string{"north", "south", "west"})
	as["insurer"].wantException("has begun", "begin", []string{"insurer", "north", "south"})
	as["insurer"].wantException("does not take part", "contribute", study, records("north", 100))
	north.wantException("100 to 1000 records", "contribute", study, records("north", 1))
	north.wantException("age must be a number", "contribute", study, json.RawMessage(bytes.Replace(records("north", 100), []byte(`"age":`), []byte(`"age":99`), 1)))
	north.wantResult(`{"north":true,"south":false,"west":false}`, "contribute", study, records("north", 1000))
	south.wantResult(`{"north":true,"south":true,"west":false}`, "contribute", study, records("south", 1000))

	// The model is available only once all hospitals have contributed, and a hospital cannot change its records to get a second model.
	north.wantException("records of west are missing", "model")
	north.wantException("once", "contribute", study, records("north", 999))
	west.wantResult(`{"north":true,"south":true,"west":true}`, "contribute", study, records("west", 1000))
	model := mustCall[map[string]float64](south, "model")
	north.wantException("once", "contribute", study, records("north", 999))
	as["insurer"].wantException("does not take part", "model")

	// The model finds the rule of made_up.py, in the units of the scaled features. The standard errors are about 0.08.
	for name, want := range map[string]float64{"base": -0.89, "age": 0.04 * 41, "days_in_hospital": 0.05 * 15, "earlier_stays": 0.3 * 5, "medicines": 0} {
		if got, ok := model[name]; !ok || math.Abs(got-want) > 0.25 {
			t.Errorf("the weight of %s is %v, want about %v", name, got, want)
		}
	}
	// North has no old patients, and still learns their risk, which is 0.60 by the rule.
	if risk := mustCall[float64](north, "predict", map[string]int{"age": 90, "days_in_hospital": 10, "earlier_stays": 6, "medicines": 5}); math.Abs(risk-0.60) > 0.06 {
		t.Errorf("the risk is %v; want about 0.60", risk)
	}
}

// After South and West have contributed, the owner restarts the study with the same code and impersonates both. North's records must
// be refused there, because the study ID differs.
func TestHospitalNoticesAnotherStudy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	names := []string{"north", "south", "west"}
	startStudy := func() (north *project, study string, records json.RawMessage) {
		as, madeUp := deployHospitals(t, names...)
		study = mustCall[string](as["north"], "begin", names)
		records = mustCall[json.RawMessage](madeUp, "records", "north", 100)
		for _, name := range names[1:] {
			mustCall[json.RawMessage](as[name], "contribute", study, records)
		}
		as["west"].wantResult(`{"given":{"north":false,"south":true,"west":true},"study":"`+study+`"}`, "status")
		return as["north"], study, records
	}
	_, firstStudy, _ := startStudy()
	north, _, records := startStudy()
	north.wantException("another study", "contribute", firstStudy, records)
	north.wantException("records of north are missing", "model")
}
