//go:build unix

package signingtest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/tcp"
)

func apiAddress(signer string) string {
	return fmt.Sprint("127.0.0.1:", 61000+slices.Index(keyNames, signer))
}

// startAPI starts a signer's 'claviger api', which then runs beside their commands until the next power cut.
func (w *world) startAPI(signer string) {
	if w.servers[signer] != nil {
		return
	}
	token := signer + ".token"
	check(os.RemoveAll(token))
	args := []string{"api", "--key", signer, "--listen", apiAddress(signer), "--token-file", token}
	w.servers[signer] = runInBackground(w.ctx, func(ctx context.Context) {
		runClaviger(ctx, args, strings.NewReader(""), io.Discard, io.Discard)
	})
	for deadline := time.Now().Add(time.Minute); !fileExists(token) && time.Now().Before(deadline); {
		time.Sleep(100 * time.Millisecond)
	}
}

func (w *world) postToAPI(signer, path string, body []byte) (reply []byte, ok bool) {
	url := "http://" + apiAddress(signer) + "/v1/policies/" + w.model.name + path
	request := must(http.NewRequestWithContext(w.ctx, http.MethodPost, url, bytes.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(must(os.ReadFile(signer+".token")))))
	transport := &http.Transport{DialContext: tcp.Dialer{}.DialContext, DisableKeepAlives: true}
	response := must(transport.RoundTrip(request))
	defer response.Body.Close()
	reply = must(io.ReadAll(response.Body))
	w.logf("%s: POST %s %s\n%s %s", signer, path, body, response.Status, reply)
	return reply, response.StatusCode < http.StatusMultipleChoices
}

// signThroughAPI plans and approves a change. Only the plan's warnings count, because the others come too late.
func (w *world) signThroughAPI(signer string, request map[string]any) {
	w.advanceClock()
	w.startAPI(signer)
	reply, ok := w.postToAPI(signer, "/plans", must(json.Marshal(request)))
	var plan struct{ Statement string }
	check(json.Unmarshal(reply, &plan))
	if ok && plan.Statement != "" {
		w.postToAPI(signer, "/statements/"+plan.Statement+"/approve?bring_back=true", nil)
	}
	w.judgeCommand(signing{command: "api", signer: signer, warnings: jsonWarnings(string(reply))})
}
