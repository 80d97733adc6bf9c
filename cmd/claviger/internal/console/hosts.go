package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/redact"
)

const (
	hostTime   = 5 * time.Second // for all that one host is asked
	mostStatus = 256 << 10       // bytes of its answer: decoded, it can take 80 times as many
	mostSaid   = 400             // bytes of a reason in it
	mostName   = 130             // and of other texts
	mostHosts  = 64
)

// hosts asks function hosts, or nodes, at their admin addresses. Nothing proves what they answer, so it is text of a bounded size, for people.
type hosts struct {
	addresses []string        // as the flag has them
	find      func() []string // in their place, for 'claviger dev'; may be nil
	web       http.Client
}

func newHosts(flag string, addresses []string) (*hosts, error) {
	h := &hosts{web: http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true}, // and no proxy: these addresses are in a network of the operator's
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if len(addresses) > mostHosts {
		return nil, cli.Usagef("%s: the page shows up to %d", flag, mostHosts)
	}
	for _, a := range addresses {
		u, err := url.Parse(a)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
			return nil, cli.Usagef("%s %q: use the daemon's listen.admin address, such as http://10.0.0.7:7402", flag, redact.URL(a))
		}
		if at := u.Scheme + "://" + u.Host; !slices.Contains(h.addresses, at) { // or its calls count twice
			h.addresses = append(h.addresses, at)
		}
	}
	return h, nil
}

func (h *hosts) list() []string {
	if h.find != nil {
		return h.find()
	}
	return h.addresses
}

// askEach asks all addresses at the same time.
func askEach[T any](addresses []string, ask func(at string) T) []T {
	all := make([]T, len(addresses))
	var asked sync.WaitGroup
	for i, at := range addresses {
		asked.Go(func() { all[i] = ask(at) })
	}
	asked.Wait()
	return all
}

// hostView is a function host on the page.
type hostView struct {
	At      string            `json:"at"`                // where it was asked
	Problem string            `json:"problem,omitempty"` // it does not answer
	Older   bool              `json:"older,omitempty"`   // its release says only whether it is ready
	Status  *functions.Status `json:"status,omitempty"`

	ahead time.Duration // its clock, before that of this machine
}

// name is what the page calls the host.
func (v *hostView) name() string { return withoutScheme(v.At) }

func withoutScheme(address string) string {
	_, name, _ := strings.Cut(address, "://")
	return name
}

// said quotes the host among the page's own words. An operator follows those, and copies commands from them.
func (v *hostView) said(text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf("%s says: %q", v.name(), text)
}

// ask asks all hosts at the same time, for projects whose ids begin so.
func (h *hosts) ask(ctx context.Context, projects []string) []hostView {
	ctx, cancel := context.WithTimeout(ctx, hostTime)
	defer cancel()
	return askEach(h.list(), func(at string) hostView { return h.askOne(ctx, at, projects) })
}

func (h *hosts) askOne(ctx context.Context, at string, projects []string) hostView {
	v := hostView{At: at}
	sent := time.Now()
	code, raw, err := h.get(ctx, at+"/status?"+url.Values{"project": projects}.Encode())
	if err == nil && code == http.StatusNotFound {
		return h.askReady(ctx, at)
	}
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("HTTP status %d: %q", code, said(string(raw)))
	}
	s := &functions.Status{}
	if err == nil && (json.Unmarshal(raw, s) != nil || !encodes(s)) {
		err = errors.New("the answer is not that of a function host; is this the address in listen.admin?")
	}
	if err != nil {
		v.Problem = said(reason(err))
		return v
	}
	if now := time.Now(); s.Now.Before(sent) {
		v.ahead = s.Now.Sub(sent)
	} else if s.Now.After(now) {
		v.ahead = s.Now.Sub(now)
	}
	tidy(s)
	v.Status = s
	return v
}

// encodes reports whether a status can be passed on to the page. Go reads times that it refuses to write, such as one in the zone +24:00.
func encodes(s *functions.Status) bool {
	_, err := json.Marshal(s)
	return err == nil
}

// askReady asks a host of an earlier release.
func (h *hosts) askReady(ctx context.Context, at string) hostView {
	code, raw, err := h.get(ctx, at+"/readyz")
	switch {
	case err != nil:
		return hostView{At: at, Problem: said(reason(err))}
	case code != http.StatusOK && code != http.StatusServiceUnavailable:
		return hostView{At: at, Problem: "the answer is not that of a function host; is this the address in listen.admin?"}
	}
	s := &functions.Status{Now: time.Now(), Ready: code == http.StatusOK}
	if !s.Ready {
		s.Reason = said(string(raw))
		if rest, ok := strings.CutPrefix(s.Reason, "not ready: "); ok {
			s.Missing, _, _ = strings.Cut(rest, ":")
		}
	}
	return hostView{At: at, Older: true, Status: s}
}

func (h *hosts) get(ctx context.Context, address string) (code int, body []byte, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := h.web.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(io.LimitReader(resp.Body, mostStatus+1))
	if err == nil && len(body) > mostStatus {
		err = fmt.Errorf("the answer has more than %d bytes", mostStatus)
	}
	return resp.StatusCode, body, err
}

// reason leaves out the address, which stands beside it.
func reason(err error) string {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("no answer in %v", hostTime)
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	return err.Error()
}

// said is a text of somebody else's: short, on one line, and without signs that turn around what stands beside it.
func said(text string) string { return short(text, mostSaid) }

func short(text string, most int) string {
	if len(text) > most {
		cut := most
		for cut > 0 && !utf8.RuneStart(text[cut]) {
			cut--
		}
		text = text[:cut] + "…"
	}
	return cli.Plain(strings.Join(strings.Fields(text), " "))
}

// first copies the beginning of a list, so that the page does not keep the rest of it in memory.
func first[E any](list []E) []E {
	return slices.Clone(list[:min(len(list), functions.MostStatus)])
}

// tidy makes the lists in a host's answer as short as those of a genuine one, and its texts those of said.
func tidy(s *functions.Status) {
	s.Hosts, s.Projects, s.Calls.Longest = first(s.Hosts), first(s.Projects), first(s.Calls.Longest)
	s.Reason = said(s.Reason)
	texts := []*string{&s.Release, &s.Revision, &s.Missing, &s.Address}
	for i := range s.Hosts {
		texts = append(texts, &s.Hosts[i].Address)
	}
	for i := range s.Calls.Longest {
		texts = append(texts, &s.Calls.Longest[i].Project, &s.Calls.Longest[i].Function)
	}
	for i := range s.Projects {
		texts = append(texts, &s.Projects[i].ID, (*string)(&s.Projects[i].Refusal))
	}
	for _, t := range texts {
		*t = short(*t, mostName)
	}
	outcomes := map[string]int{}
	for outcome, n := range s.Calls.Outcomes {
		if len(outcomes) < functions.MostStatus {
			outcomes[short(outcome, mostName)] = n
		}
	}
	s.Calls.Outcomes = outcomes
}
