/* Added to the linker's own layout for a release of the agent, which idles on every machine. */
SECTIONS {
    /* The kernel maps code in blocks of 64 kB. Code that most machines never run is kept together, so that it takes no
       memory there. A section's name contains the names of its function and crate. */
    .text.optional : {
        /* Release channels */
        *(.text.*lockkeeper_channel* .text.*lockkeeper_download* .text.*lockkeeper_chunks* .text.*lockkeeper_core*channel*)
        *(.text.*tough* .text.*globset* .text.*regex_* .text.*aho_corasick* .text.*quick_xml*)
        /* HTTP clients and TLS */
        *(.text.*lockkeeper_http* .text.*fleetlock* .text.*reqwest* .text.*hyper*proto*h1* .text.*client*legacy*pool*)
        *(.text.*rustls* .text.*webpki* .text.*aws_lc_rs*)
        /* Messages */
        *(.text.*lockkeeper_notify* .text.*lockkeeper_core*messages*)
        /* Debug output and backtraces */
        *(.text.*core..fmt..Debug*)
        *(.text.*gimli* .text.*addr2line* .text.*rustc_demangle* .text.*miniz_oxide*)
    }

    /* A release has no symbols, and aborts at a panic after it has printed the file and line. So it never unwinds. */
    /DISCARD/ : { *(.eh_frame) }
} INSERT AFTER .text;
