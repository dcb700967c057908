package access

import (
	"context"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// rule states the permission that a request needs. In addition, a request with a session_id field may name only a
// session of the caller's identity. The zero rule denies everything (A2).
type rule struct {
	verb  policy.Verb
	scope scope
	// audited is set for the requests that change the cluster or another identity's locks.
	audited bool
	// handler, if set, replaces the plain forwarding of a permitted call.
	handler func(call, context.Context) (proto.Message, error)
}

// scope selects the names on which a rule's verb is required.
type scope uint8

const (
	// authenticated requires no verb.
	authenticated scope = iota + 1
	// onName requires the verb on the request's name field, or on all names that start with its prefix field.
	onName
	// onNameOrAdmin is like onName, but also permits an admin of the cluster.
	onNameOrAdmin
	// onNames requires the verb on each name of a FindFree, and on its turn.
	onNames
	// onSomeName requires the verb on at least one name that starts with the request's prefix field, if it has one.
	onSomeName
	// onCluster requires the verb on the empty prefix.
	onCluster
)

// view is the verb that reveals placement and load.
const view = policy.Read | policy.Admin | policy.Review

// seeSettings is the verb that reveals the policy, the teams and the history, on the empty prefix.
const seeSettings = policy.Admin | policy.Review

var (
	anyIdentity    = rule{scope: authenticated}
	openSession    = rule{verb: policy.Acquire, scope: onSomeName}
	acquireName    = rule{verb: policy.Acquire, scope: onName}
	releaseName    = rule{verb: policy.Release, scope: onName}
	releaseOrForce = rule{verb: policy.Release | policy.Force, scope: onName}
	forceName      = rule{verb: policy.Force, scope: onName, audited: true}
	limitNames     = rule{verb: policy.Force, scope: onNameOrAdmin, audited: true}
	readName       = rule{verb: policy.Read, scope: onName}
	viewPrefixes   = rule{verb: view, scope: onSomeName}
	readCluster    = rule{verb: view, scope: onCluster}
	adminPrefix    = rule{verb: policy.Admin, scope: onName, audited: true}
	adminCluster   = rule{verb: policy.Admin, scope: onCluster, audited: true}
	reviewCluster  = rule{verb: seeSettings, scope: onCluster, audited: true}
)

func (r rule) with(handler func(call, context.Context) (proto.Message, error)) rule {
	r.handler = handler
	return r
}

// methodRules has a rule for every method of LockService and PlacementService.
var methodRules = map[api.Method]rule{
	lockv1.LockService_Stream_FullMethodName:         anyIdentity, // each call has the rule of its own method
	lockv1.LockService_OpenSession_FullMethodName:    openSession,
	lockv1.LockService_KeepAlive_FullMethodName:      anyIdentity,
	lockv1.LockService_CloseSession_FullMethodName:   anyIdentity,
	lockv1.LockService_Acquire_FullMethodName:        acquireName,
	lockv1.LockService_Extend_FullMethodName:         acquireName,
	lockv1.LockService_SetMinHold_FullMethodName:     acquireName,
	lockv1.LockService_FindFree_FullMethodName:       {verb: policy.Acquire, scope: onNames}, // a try reveals the same
	lockv1.LockService_Cancel_FullMethodName:         releaseName,
	lockv1.LockService_Describe_FullMethodName:       readName,
	lockv1.LockService_CheckToken_FullMethodName:     readName,
	lockv1.LockService_ListStrictOnly_FullMethodName: openSession.with(call.listStrictOnly),
	lockv1.LockService_ListSessions_FullMethodName:   readCluster,
	lockv1.LockService_RevokeSession_FullMethodName:  adminCluster,
	lockv1.LockService_ForceRelease_FullMethodName:   forceName,
	lockv1.LockService_TakeOver_FullMethodName:       forceName,
	lockv1.LockService_SetLimit_FullMethodName:       limitNames.with(call.setLimit),
	lockv1.LockService_List_FullMethodName:           {verb: policy.Read, scope: onSomeName, handler: call.list},
	lockv1.LockService_Release_FullMethodName:        releaseOrForce.with(call.release),

	placementv1.PlacementService_GetMap_FullMethodName:          viewPrefixes.with(call.getMap),
	placementv1.PlacementService_Loads_FullMethodName:           viewPrefixes.with(call.loads),
	placementv1.PlacementService_ListPins_FullMethodName:        viewPrefixes.with(call.listPins),
	placementv1.PlacementService_GetUsage_FullMethodName:        viewPrefixes.with(call.getUsage),
	placementv1.PlacementService_ListLosses_FullMethodName:      viewPrefixes.with(call.listLosses),
	placementv1.PlacementService_GetHistory_FullMethodName:      readCluster,
	placementv1.PlacementService_WatchMap_FullMethodName:        readCluster, // see RedactMaps
	placementv1.PlacementService_ClusterStatus_FullMethodName:   readCluster.with(call.clusterStatus),
	placementv1.PlacementService_PlacementStatus_FullMethodName: readCluster,
	placementv1.PlacementService_SetPin_FullMethodName:          adminPrefix,
	placementv1.PlacementService_RemovePin_FullMethodName:       adminPrefix,
	placementv1.PlacementService_Init_FullMethodName:            adminCluster.with(call.initCluster),
	placementv1.PlacementService_TransferLeader_FullMethodName:  adminCluster,
	placementv1.PlacementService_SetNodeState_FullMethodName:    adminCluster,
	placementv1.PlacementService_UpdateSettings_FullMethodName:  adminCluster.with(call.updateSettings),
	placementv1.PlacementService_ChangeSettings_FullMethodName:  adminCluster.with(call.changeSettings),
	placementv1.PlacementService_MoveReplica_FullMethodName:     adminCluster,
	placementv1.PlacementService_CancelOperator_FullMethodName:  adminCluster,
	placementv1.PlacementService_ApplyPlan_FullMethodName:       adminCluster,
	placementv1.PlacementService_StartMigration_FullMethodName:  adminCluster,
	placementv1.PlacementService_RemoveRegion_FullMethodName:    adminCluster,
	placementv1.PlacementService_FinalizeUpgrade_FullMethodName: adminCluster,
	placementv1.PlacementService_ExportCluster_FullMethodName:   reviewCluster.with(call.exportCluster),
	placementv1.PlacementService_PromotePin_FullMethodName:      adminCluster,
	placementv1.PlacementService_RecoverShards_FullMethodName:   adminCluster,
	placementv1.PlacementService_GetDebugFiles_FullMethodName:   adminCluster,

	// A plan changes nothing, but evicts the plans of other admins.
	placementv1.PlacementService_PlanBalance_FullMethodName: {verb: policy.Admin, scope: onCluster},
	// A verification changes nothing, but costs CPU time on several nodes.
	placementv1.PlacementService_VerifyShard_FullMethodName: {verb: policy.Admin, scope: onCluster},
}

// ruleFor returns the rule of a request, which may be nil.
func ruleFor(method api.Method, req proto.Message) rule {
	if q, ok := req.(*placementv1.ChangeSettingsRequest); ok {
		return changeRule(q).with(call.changeSettings)
	}
	return methodRules[method]
}

// check returns nil if the identity may make the request, which is nil if it has no fields to check.
func (r rule) check(id *policy.Identity, req proto.Message) *lockv1.Failure {
	switch r.scope {
	case authenticated:
		return nil
	case onName, onNameOrAdmin:
		name := objectOf(req)
		if !id.Allows(r.verb, name) && (r.scope == onName || !id.Allows(policy.Admin, "")) {
			return denial(id, r.verb, fmt.Sprintf("%.600q", name))
		}
	case onNames:
		q, _ := req.(*lockv1.FindFreeRequest)
		if turn := q.GetTurn(); turn != "" && !id.Allows(r.verb, turn) {
			return denial(id, r.verb, fmt.Sprintf("%.600q", turn))
		}
		for _, name := range q.GetNames() {
			if !id.Allows(r.verb, name) {
				return denial(id, r.verb, fmt.Sprintf("%.600q", name))
			}
		}
	case onSomeName:
		if prefix := objectOf(req); len(id.Prefixes(r.verb, prefix)) == 0 {
			return denial(id, r.verb, fmt.Sprintf("any name that starts with %.600q", prefix))
		}
	case onCluster:
		if !id.Allows(r.verb, "") {
			return denial(id, r.verb, `the whole cluster (prefix "")`)
		}
	default:
		return failure(codes.PermissionDenied, reason.AccessDenied, "the access policy does not cover this operation")
	}
	return nil
}

func denial(id *policy.Identity, verb policy.Verb, object string) *lockv1.Failure {
	return failure(codes.PermissionDenied, reason.AccessDenied,
		fmt.Sprintf("identity %s does not have the verb %v on %s", strings.Join(id.Names(), "+"), verb, object))
}

// objectOf returns the name or prefix field of a request, or "". For a limit's pattern it returns the prefix.
func objectOf(req proto.Message) string {
	switch req := req.(type) {
	case *lockv1.SetLimitRequest:
		return limit.Stem(req.GetName())
	case interface{ GetName() string }:
		return req.GetName()
	case interface{ GetPrefix() string }:
		return req.GetPrefix()
	}
	return ""
}
