/* Added to the linker's own layout for a release of the agent, which idles on every machine. */
SECTIONS {
    /* Small helpers that all code shares, whichever crate their name mentions. The first pattern that matches wins, so
       this keeps them out of the next section, where each would bring a whole block into memory. */
    .text.shared : {
        *(.text.*core3ptr*drop_in_place* .text._R*_5alloc* .text._R*_4core* .text.*tracing*Debug*)
    }

    /* The kernel maps code in blocks of 64 kB. Code that most machines never run is kept together, so that it takes no
       memory there. A section's name contains the names of its function and crate. */
    .text.optional : {
        /* Release channels */
        *(.text.*lockkeeper_channel* .text.*lockkeeper_download* .text.*lockkeeper_chunks* .text.*lockkeeper_core*channel*)
        *(.text.*tough* .text.*globset* .text.*regex_* .text.*aho_corasick* .text.*quick_xml* .text.*olpc_cjson*)
        /* HTTP clients and TLS */
        *(.text.*lockkeeper_http* .text.*fleetlock* .text.*reqwest* .text.*hyper*proto*h1* .text.*client*legacy*pool*)
        *(.text.*rustls* .text.*webpki* .text.*aws_lc_rs*)
        /* Messages */
        *(.text.*lockkeeper_notify* .text.*lockkeeper_core*messages*)
        /* The steps of an update, which most checks do not lead to */
        *(.text.*run_effect*staging* .text.*run_effect*disruption* .text.*run_effect*channel*)
        *(.text.*acquire_slots* .text.*apply_semaphore_change* .text.*lockkeeper_lock4etcd4wait* .text.*lockkeeper_lock*quorum* .text.*lockkeeper_lock*local*)
        *(.text.*lockkeeper_core*lock*change* .text.*container_images* .text.*lockkeeper_systemd*sessions*)
        *(.text.*missing_machines* .text.*fleet*forecast*)
        /* Requests from rebootctl */
        *(.text.*ControlObject*)
        /* Sorting of long lists, and rebalancing of large maps */
        *(.text.*sort*quicksort* .text.*sort*drift* .text.*sort*merge* .text.*sort*heapsort* .text.*sort*pivot*)
        *(.text.*small_sort* .text.*sort[48]_* .text.*bidirectional_merge* .text.*ipnsort* .text.*btree*BalancingContext*)
        /* Help and error texts */
        *(.text.*clap_builder*output* .text.*clap_builder*error* .text.*jiff*error*fmt*)
        /* Debug output and backtraces */
        *(.text.*core..fmt..Debug*)
        *(.text.*gimli* .text.*addr2line* .text.*rustc_demangle* .text.*miniz_oxide*)
    }

    /* A release has no symbols, and aborts at a panic after it has printed the file and line. So it never unwinds. */
    /DISCARD/ : { *(.eh_frame) }
} INSERT AFTER .text;
