package guestimage

import "testing"

func TestCheckListsTheContentsOfTheImage(t *testing.T) {
	enterFolder(t, tree{
		"compose.yaml":   "services: {web: {image: 'localhost:1/web:${TAG:-1}', ports: ['127.0.0.1:80:80'], command: 'run $A ${PASSWORD:-}'}}",
		"mine.yaml":      "services: {web: {volumes: ['repos:/git']}}\nvolumes: {repos: {x-claviger: {exec: true}}}",
		".env":           "TAG=debug",
		"image.conf":     "console_logs = all\nallow = sshd",
		"files/opt/.env": "A=b",
	})
	for _, want := range []string{
		"compose.yaml, mine.yaml", "localhost:1/web:debug (web)", "TAG=debug", "dropped port    80/tcp (web)", "No service is reachable",
		"env, with A; optional: PASSWORD", "PASSWORD: optional", "console_logs = all", "allow = sshd", "volume repos", "files/opt/.env has",
	} {
		expectOutput(t, "check --offline -f compose.yaml -f mine.yaml", 0, want)
	}
}

// The check lists mounts and not volumes, because a volume may have no name, or may allow programs in only one service.
func TestCheckNamesTheMountsThatRunNoPrograms(t *testing.T) {
	enterFolder(t, tree{"compose.yaml": `
services:
  backup: {image: localhost/backup, volumes: ['repos:/source']}
  git: {image: localhost/git, volumes: [/cache, {type: volume, source: repos, target: /git, x-claviger: {exec: true}}]}
volumes: {repos: {}}`})
	expectOutput(t, "check --offline", 0, "Programs cannot run from /source (backup), /cache (git).\n")
}

func TestCheckRefusesTheKeysThatABuildRefuses(t *testing.T) {
	for settings, code := range map[string]int{"": 1, "allow = /etc/keys/a.p12": 0, "remove = /etc/k*": 0} {
		enterFolder(t, tree{"image.conf": settings, "files/etc/keys/a.p12": "key"})
		expectOutput(t, "check", code, []string{"is accepted", "a.p12 has a private key"}[code])
	}
}

func TestUpdateTellsServicesFromTheFolder(t *testing.T) {
	enterFolder(t, tree{"compose.yaml": oneService, "api/main.py": "", "shop/compose.yaml": "services: {db: {image: 'localhost:1/db'}}"})
	expectOutput(t, "check --update api", 1, `no service "api" to update; the services are web`)
	expectOutput(t, "check --update shop api", 1, `no service "api" to update; the services are db`)
}
