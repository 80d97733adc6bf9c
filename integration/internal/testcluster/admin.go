//go:build unix

package testcluster

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// WhyNotReady queries /readyz at a daemon's admin address. It returns the reason or the error, or "" if the daemon is ready.
func WhyNotReady(admin string) string {
	status, body, err := getFromAdmin(admin, "/readyz")
	if err != nil {
		return err.Error()
	}
	if status != http.StatusOK {
		return strings.TrimSpace(body)
	}
	return ""
}

// Metrics returns the value of each series at a daemon's admin address. A name includes its labels.
func Metrics(admin string) (map[string]float64, error) {
	_, body, err := getFromAdmin(admin, "/metrics")
	if err != nil {
		return nil, err
	}
	out := map[string]float64{}
	for line := range strings.Lines(body) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		if number, err := strconv.ParseFloat(value, 64); ok && err == nil && !strings.HasPrefix(line, "#") {
			out[name] = number
		}
	}
	return out, nil
}

func getFromAdmin(admin, path string) (status int, body string, err error) {
	res, err := adminClient.Get("http://" + admin + path)
	if err != nil {
		return 0, "", err
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	return res.StatusCode, string(raw), err
}

var adminClient = &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
