package server

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"google.golang.org/grpc/grpclog"
)

var grpcLog grpcLogger

// gRPC's logger may only be replaced before its first use, so the adapter is installed here and redirected later.
func init() {
	if os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL") != "" {
		return // the user asked for gRPC's own debug output
	}
	RouteGRPCLogs(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})))
	grpclog.SetLoggerV2(&grpcLog)
}

// RouteGRPCLogs sends the process-wide log of gRPC to log, sampled since it quotes invalid requests.
// Safe for concurrent use.
func RouteGRPCLogs(log *slog.Logger) {
	grpcLog.log.Store(connlimit.SampleLog(log).With("from", "grpc"))
}

// grpcLogger implements grpclog.LoggerV2. gRPC's info level traces connection states, so it maps to debug.
type grpcLogger struct{ log atomic.Pointer[slog.Logger] }

// routineWarnings are demoted to debug. gRPC repeats them for every failed dial or DNS lookup, although
// Mortise already logs such an outage once, and for every client that disconnects during a call.
var routineWarnings = []string{"createTransport failed", "ccResolverWrapper", "failed to write status"}

func (g *grpcLogger) emit(level slog.Level, message string) {
	if slices.ContainsFunc(routineWarnings, func(text string) bool { return strings.Contains(message, text) }) {
		level = slog.LevelDebug
	}
	g.log.Load().Log(context.Background(), level, strings.TrimSpace(message))
}

func (g *grpcLogger) Info(v ...any)               { g.emit(slog.LevelDebug, fmt.Sprint(v...)) }
func (g *grpcLogger) Infoln(v ...any)             { g.emit(slog.LevelDebug, fmt.Sprintln(v...)) }
func (g *grpcLogger) Infof(f string, v ...any)    { g.emit(slog.LevelDebug, fmt.Sprintf(f, v...)) }
func (g *grpcLogger) Warning(v ...any)            { g.emit(slog.LevelWarn, fmt.Sprint(v...)) }
func (g *grpcLogger) Warningln(v ...any)          { g.emit(slog.LevelWarn, fmt.Sprintln(v...)) }
func (g *grpcLogger) Warningf(f string, v ...any) { g.emit(slog.LevelWarn, fmt.Sprintf(f, v...)) }
func (g *grpcLogger) Error(v ...any)              { g.emit(slog.LevelError, fmt.Sprint(v...)) }
func (g *grpcLogger) Errorln(v ...any)            { g.emit(slog.LevelError, fmt.Sprintln(v...)) }
func (g *grpcLogger) Errorf(f string, v ...any)   { g.emit(slog.LevelError, fmt.Sprintf(f, v...)) }
func (*grpcLogger) V(level int) bool              { return level <= 0 }

// gRPC exits right after a fatal message, before a LogSink could write it. A panic preserves the message.

func (*grpcLogger) Fatal(v ...any)            { panic(fmt.Sprint(v...)) }
func (*grpcLogger) Fatalln(v ...any)          { panic(fmt.Sprint(v...)) }
func (*grpcLogger) Fatalf(f string, v ...any) { panic(fmt.Sprintf(f, v...)) }
