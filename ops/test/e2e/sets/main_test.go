//go:build system

package sets

import (
	"log"
	"os"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
)

func TestMain(m *testing.M) {
	if endpoints := os.Getenv(consumerEnv); endpoints == "" {
		e2e.Main(m)
	} else if err := consume(strings.Split(endpoints, ",")); err != nil {
		log.Fatal(err)
	}
}
