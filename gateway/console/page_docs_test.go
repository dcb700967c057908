package console

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
)

// TestRunbookLinks follows each finding's link and each link of the runbook, without a credential or a cluster.
func TestRunbookLinks(t *testing.T) {
	handler := New(Config{ClusterName: func() string { return "" }, Logger: slog.Default()})
	get := func(u *url.URL) string {
		t.Helper()
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, u.Path, nil))
		if w.Code != http.StatusOK || u.Fragment != "" && !strings.Contains(w.Body.String(), ` id="`+u.Fragment+`"`) {
			t.Errorf("%s: status %d, or no such heading", u, w.Code)
		}
		return w.Body.String()
	}
	runbook := &url.URL{Path: diagnosis.RunbookPath}
	var links []string
	for _, kind := range diagnosis.Kinds() {
		links = append(links, diagnosis.Finding{Kind: kind}.Runbook())
	}
	_, article, _ := strings.Cut(get(runbook), "<article")
	for _, m := range regexp.MustCompile(`href="([^":]+)"`).FindAllStringSubmatch(article, -1) {
		links = append(links, m[1])
	}
	for _, target := range links {
		u, err := runbook.Parse(target)
		if err != nil {
			t.Fatal(err)
		}
		get(u)
	}
	if !strings.Contains(article, `href="recovery.md#`) {
		t.Error("the runbook has lost its links to other documents")
	}
}
