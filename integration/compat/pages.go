package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
)

// This file asks a function host for its key as web pages do. Those of 0.14.0 send no nonce, and cannot verify a signature over one.

var pageNonce = strings.Repeat("07", 32)

// pageKey is what a page learns from a function host's answer.
type pageKey struct {
	PublicKey string `json:"public_key"`
	Nonce     string `json:"nonce"`
	Refusal   string `json:"-"`
}

func (s *site) keyForPage(nonce string) (status int, key pageKey, err error) {
	url := "http://127.0.0.1:" + s.ports["7401"] + "/v1/runtime/key"
	if nonce != "" {
		url += "?nonce=" + nonce
	}
	status, body, err := s.get(url)
	if err != nil {
		return 0, key, err
	}
	var answer struct {
		Key    pageKey
		Detail string
	}
	err = json.Unmarshal(body, &answer)
	answer.Key.Refusal = answer.Detail
	return status, answer.Key, err
}

// askForKeyAsPages checks a function host in the middle of an update. An old page must get its statement. A new page must get the same
// key, or the cause of a refusal. An old host ignores the nonce, which the page itself reports.
func (s *site) askForKeyAsPages() error {
	status, old, err := s.keyForPage("")
	if err != nil || old.PublicKey == "" || old.Nonce != "" {
		return fmt.Errorf("an old page gets status %d and %+v, want a key without a nonce: %v", status, old, err)
	}
	status, fresh, err := s.keyForPage(pageNonce)
	isSameKey := fresh.PublicKey == old.PublicKey && (fresh.Nonce == "" || fresh.Nonce == pageNonce)
	namesCause := status == http.StatusServiceUnavailable && strings.Contains(fresh.Refusal, "the cluster has not confirmed the newest key")
	if err != nil || (!isSameKey && !namesCause) {
		return fmt.Errorf("a new page gets status %d and %+v, want the same key or the cause of a refusal: %v", status, fresh, err)
	}
	return nil
}
