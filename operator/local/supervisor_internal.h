/* Shared by the supervisor's sources only. */
#ifndef OP_LOCAL_SUPERVISOR_INTERNAL_H
#define OP_LOCAL_SUPERVISOR_INTERNAL_H

#include <sys/types.h>

#include "operator/chaos/chaos_record.h"
#include "operator/local/supervisor.h"
#include "operator/process/devices.h"
#include "operator/process/environment.h"
#include "operator/reconcile/plan.h"
#include "operator/run/control.h"
#include "operator/run/events.h"
#include "operator/run/home.h"
#include "operator/view/pace.h"
#include "operator/view/stages.h"
#include "operator/view/tensorboard.h"
#include "operator/view/terminal.h"
#include "operator/view/view.h"

#define OP_ENDPOINTS_BYTES_MAX (DL_SPEC_SHARDS_MAX * 72)
#define OP_DRILLS_MAX 8
#define OP_FAULTS_MAX 64 /* At a time. */
#define OP_LAST_WORDS_MAX 4096
#define OP_LEARNER_CRASHES_MAX 5 /* In a row. */

struct op_rank {      /* One process of a child. */
    pid_t pid;        /* 0: it has ended. */
    int64_t log_from; /* Size of its log when it was started: what is behind is its own. */
};

struct op_child { /* A syncer, learner or evaluator, from its start until the planner says forget. */
    bool is_used;
    enum op_kind kind;
    uint32_t pool, id;
    uint64_t incarnation;
    pid_t pid; /* The first process; the number stays when it has ended. */
    uint32_t rank_count;
    struct op_rank ranks[OP_RANKS_MAX];
    bool has_failed;      /* A process has ended otherwise than with 0. */
    uint32_t failed_rank; /* Which one explains the end, */
    int status;           /* and how that one ended, as waitpid says it. */
    char name[32];        /* "learner-2" */
    char uid[DL_WIRE_UID_MAX];
    enum op_instance_state state;
    int64_t since_ns, started_ns;
    bool is_ready;            /* Syncers: their port is known. */
    bool is_connected;        /* Learners: as last seen in the status. */
    bool has_joined;          /* Learners: it was connected once. */
    bool has_state;           /* Learners: it is known that they took over a peer's state. */
    bool was_told;            /* Syncers: to end the job. */
    uint32_t download_tenths; /* Learners: the progress that was last reported. */
    enum op_end end;
    int code;
};

struct op_tally { /* What one learner id did over all its incarnations. */
    uint32_t starts, disruptions, crashes;
    uint64_t steps, tokens, merged; /* Sums over incarnations that are gone. */
    double tokens_per_second;       /* As last seen while it trained. */
    bool is_given_up;
    bool ended_itself; /* Its last incarnation ended with 0, though nobody had asked it to. */
    struct dl_learner_status current;
};

struct op_drill { /* A learner killed on purpose, and what that did to the others. */
    uint32_t victim;
    double at_seconds;
    int64_t event_ns, from_ns, until_ns;
    bool is_measured;
    struct op_pace_change change;
    double back_seconds; /* Until its replacement was connected; 0: not yet. */
};

struct op_fault { /* A disturbance of one process that lasts for a while. */
    enum op_chaos_type type;
    enum op_kind kind;
    uint32_t id;
    char uid[DL_WIRE_UID_MAX];
    int64_t until_ns, due_ns; /* When it ends; when something is to be done next. */
    bool is_still;            /* A slow one stands still now. */
    uint64_t limit_before;    /* The limit for files that one had which cannot write now. */
};

struct op_supervisor {
    const struct op_run_options *options;
    const struct dl_spec *spec;
    struct op_rundir dir;
    struct op_planner *planner;
    struct op_wanted wanted;
    struct op_progress progress;
    struct op_plan plan;
    struct op_poller *poller;
    struct op_control control;
    struct op_events events;
    struct op_view *view;
    struct op_terminal terminal;
    struct op_pace *pace;
    struct op_stages stages;
    struct op_tensorboard board;
    struct op_chaos chaos;
    bool is_planned, is_disturbed;  /* `chaos` is to begin with the first step; it has begun. */
    struct op_chaos_record *record; /* How the run takes them. */
    uint32_t fault_count;
    struct op_fault faults[OP_FAULTS_MAX];
    uint32_t drill_count;
    struct op_drill drills[OP_DRILLS_MAX];
    uint32_t child_capacity;
    struct op_child *children;
    struct op_instance *instances;
    struct op_tally *tallies;               /* By learner id. */
    char addresses[DL_SPEC_SHARDS_MAX][64]; /* "127.0.0.1:4711"; "" until known. */
    uint32_t replicas, threads, devices;    /* `devices`: GPUs of this machine. */
    uint32_t rooms[DL_SPEC_LEARNERS_MAX];   /* For op_wanted.rooms. */
    int signal_fd, lock_fd;
    int guard_fd; /* Holds the process that ends a trainer's processes when this one dies (op_strays); -1: none. */
    char ca[OP_PATH_MAX];            /* Authority of the run's certificates (op_certificates); "": no TLS. */
    struct op_resume_backup *backup; /* Files from before this life; NULL in the first. */
    bool has_heard_all_shards;
    uint32_t life;      /* How often the run was begun: 1, and one more with every resume. */
    bool has_told_page; /* Where the live page is. */
    uint32_t interrupts;
    int64_t interrupted_ns; /* When the last of them came. */
    int64_t finishing_ns;   /* When the job was first seen to have ended; 0: it goes on. */
    bool is_lingering;      /* It was said that trainers go on after the job. */
    int64_t start_ns, now_ns, end_ns;
    int64_t first_step_ns; /* When a learner was first seen to have made a step; 0: not yet. */
    int64_t drawn_ns, line_ns, saved_ns, bounded_ns;
    uint64_t line_tokens; /* Trained when the last line was printed. */
    uint64_t events_shown;
    char last_phase[24];
    bool lacks_weights;          /* The final export or upload failed. */
    size_t warnings_shown_bytes; /* How much of the trainers' warnings has become events. */
    bool has_shown_audit[DL_AUDIT_TOPICS];
    char last_warning[DL_STATUS_WARNING_MAX]; /* The syncers' last warning; a new one becomes an event. */
    char failure[DL_ERR_TEXT_MAX];            /* The first end that explains a failure of the job. */
    char last_words[OP_LAST_WORDS_MAX];       /* What the program of the user's own wrote last that crashed last. */
    bool is_evaluator_given_up;
    bool has_any_joined;        /* A learner was connected once. */
    struct sy_gateway *gateway; /* NULL: the run accepts no remote learners. */
    uint32_t first_id;          /* The job's id of the planner's learner 0. Only `diloco join` sets it. */
    struct {
        uint64_t holder; /* Identifies this machine's lease of learner ids. */
        bool has_ids;
        bool may_be_displaced; /* Contact was lost, and not all learners have been seen connected since. */
        int64_t away_ns, lease_due_ns;
        enum dl_rc waits_for; /* The kind of the last warning about a wait. */
        struct op_home home;
        struct op_guest policy;
        struct dl_err full; /* Why the last request for ids failed. */
        struct dl_err end;  /* Why this machine has to leave, if it does. */
    } guest;
};

/* supervisor.c */
DL_MUST_CHECK enum dl_rc op_supervisor_write_job(struct op_supervisor *s, struct dl_err *err);

/* guest.c: `diloco join`. */
DL_MUST_CHECK enum dl_rc op_guest_open(struct op_supervisor *s, struct dl_err *err); /* The poller, ids and folder. */
void op_guest_describe(const struct op_supervisor *s, struct op_environment *environment);
void op_guest_turn(struct op_supervisor *s);
bool op_guest_awaits_shards(const struct op_supervisor *s); /* Some first status request is still under way. */
void op_guest_leave(struct op_supervisor *s);               /* Returns the learner ids, if there are any. */
DL_MUST_CHECK enum dl_rc op_guest_finish(struct op_supervisor *s, struct dl_err *err);

/* listen.c: `diloco run --listen`. */
DL_MUST_CHECK enum dl_rc op_listen_start(struct op_supervisor *s, struct dl_err *err);
void op_listen_route(struct op_supervisor *s); /* Once, when the syncers' addresses are known. */
void op_listen_stop(struct op_supervisor *s);

/* launch.c: starts the child's `rank_count` processes. After a failure none is left. */
DL_MUST_CHECK enum dl_rc op_launch(struct op_supervisor *s, struct op_child *child, struct dl_err *err);
/* The GPUs that a trainer's process is told to use. False: it is told nothing, since there are too few, or the user has
 * chosen. */
bool op_launch_devices(const struct op_supervisor *s, const struct op_child *child, char out[OP_DEVICES_TEXT_MAX]);
void op_launch_endpoints(const struct op_supervisor *s, char out[OP_ENDPOINTS_BYTES_MAX]);
void op_launch_log(const struct op_supervisor *s, const struct op_child *child, uint32_t rank, char out[OP_PATH_MAX]);

/* ranks.c */
void op_ranks_signal(const struct op_child *child, int number);
void op_ranks_kill(const struct op_child *child); /* With all that they have started. */
/* Takes note of processes that have ended. When one has failed, it ends the others. `flags`: WNOHANG, or 0 to wait.
 * True once none is left; child->status then says how it went. */
bool op_ranks_reap(struct op_child *child, int flags);

/* capacity.c */
void op_capacity_init(struct op_supervisor *s);
void op_capacity_describe(struct op_supervisor *s); /* Into s->wanted. */
/* Answers the command `nproc ID N`; malloc'ed. */
char *op_capacity_answer(struct op_supervisor *s, const char *id_text, const char *room_text);
void op_capacity_tell_excluded(struct op_supervisor *s); /* Call after each plan. */

/* children.c */
void op_children_apply(struct op_supervisor *s); /* The plan's changes. */
void op_children_reap(struct op_supervisor *s);
uint32_t op_children_observe(struct op_supervisor *s); /* Into s->instances. */
void op_children_find_ports(struct op_supervisor *s);
struct op_child *op_children_find(struct op_supervisor *s, enum op_kind kind,
                                  uint32_t id);     /* One that runs, or NULL. */
void op_children_kill_all(struct op_supervisor *s); /* And waits for them. */
void op_children_stop_all(struct op_supervisor *s);
bool op_children_awaiting_port(const struct op_supervisor *s);
void op_children_trust(struct op_supervisor *s); /* A learner has joined: the trainer works. */

/* trainer_warnings.c */
void op_trainer_warnings_reset(const struct op_supervisor *s); /* Before any trainer starts. */
void op_trainer_warnings_show(struct op_supervisor *s);

/* watch.c: from statuses to the view and events. */
void op_watch_status(struct op_supervisor *s);
void op_watch_view(struct op_supervisor *s);
void op_watch_scale(struct op_supervisor *s, uint32_t replicas, const char *why);
void op_watch_lingering(struct op_supervisor *s); /* Says who goes on after the job's end. */
void op_watch_final(struct op_supervisor *s);     /* Once all processes are gone. */

/* disturb.c: disturbances by plan, and the record of them. */
void op_disturb_turn(struct op_supervisor *s);
void op_disturb_status(struct op_supervisor *s);                    /* There is a new status. */
void op_disturb_final(struct op_supervisor *s);                     /* All processes are gone. */
char *op_disturb_answer(struct op_supervisor *s, const char *text); /* To the command `chaos TEXT`; malloc'ed. */

/* faults.c: disturbances of one process, and their end. */
DL_MUST_CHECK enum dl_rc op_faults_begin(struct op_supervisor *s, enum op_chaos_type type, const struct op_child *child,
                                         double seconds, struct dl_err *err);
/* Ends the learner's connections to syncers. */
DL_MUST_CHECK enum dl_rc op_faults_cut(const struct op_supervisor *s, const struct op_child *child, uint32_t *found,
                                       struct dl_err *err);
bool op_faults_has(const struct op_supervisor *s, const struct op_child *child);
void op_faults_turn(struct op_supervisor *s, bool ends_all); /* Ends those whose time is over. */
int64_t op_faults_next_ns(const struct op_supervisor *s);    /* When the next turn is due. */

/* supervisor.c */
void op_supervisor_read_signals(struct op_supervisor *s);

/* finish.c: all processes are gone. */
void op_finish(struct op_supervisor *s);           /* Writes and says what is left of the run. */
int op_finish_code(const struct op_supervisor *s); /* This program's exit code. */

/* report.c */
DL_MUST_CHECK enum dl_rc op_report_write(struct op_supervisor *s, const char *sample, struct dl_err *err);

#endif
